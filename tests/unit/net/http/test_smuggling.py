"""Tests against request smuggling, where two parsers disagree about a request's end."""

import pytest

HEAD = (
    b"PUT /v2/keys/a HTTP/1.1\r\nHost: kvd\r\n"
    b"Content-Type: application/x-www-form-urlencoded\r\n"
)
OLD = HEAD.replace(b"1.1", b"1.0")
CHUNKED = b"Transfer-Encoding: chunked\r\n"
BODY = b"7\r\nvalue=a\r\n0\r\n\r\n"
NEXT = b"GET /v2/keys/smuggled HTTP/1.1\r\nHost: kvd\r\n\r\n"
# llhttp skips the body, and some of its checks, if a request offers an upgrade.
H2C = b"Connection: Upgrade\r\nUpgrade: h2c\r\n"
# The possible outcomes.
REJECTED = "rejected: no request is seen, the connection ends"
FORM = "answered 400, the connection ends"
OPEN = "answered, the next request is the next"

# Cases of (name, bytes before the next request, expected outcome).
CASES = [
    ("length beside chunked", CHUNKED + b"Content-Length: 3\r\n\r\n" + BODY, REJECTED),
    (
        "chunked beside length",
        b"Content-Length: 3\r\n" + CHUNKED + b"\r\n" + BODY,
        REJECTED,
    ),
    (
        "length 0 beside chunked",
        b"Content-Length: 0\r\n" + CHUNKED + b"\r\n" + BODY,
        REJECTED,
    ),
    ("two codings", CHUNKED * 2 + b"\r\n" + BODY, REJECTED),
    (
        "a list of codings",
        b"Transfer-Encoding: chunked, chunked\r\n\r\n" + BODY,
        REJECTED,
    ),
    ("identity", b"Transfer-Encoding: identity\r\n\r\n" + BODY, REJECTED),
    ("gzip, chunked", b"Transfer-Encoding: gzip, chunked\r\n\r\n" + BODY, REJECTED),
    (
        "chunked, identity",
        b"Transfer-Encoding: chunked, identity\r\n\r\n" + BODY,
        REJECTED,
    ),
    ("an empty coding", b"Transfer-Encoding:\r\n\r\n" + BODY, REJECTED),
    ("a vertical tab", b"Transfer-Encoding: \x0bchunked\r\n\r\n" + BODY, REJECTED),
    ("a quoted coding", b'Transfer-Encoding: "chunked"\r\n\r\n' + BODY, REJECTED),
    (
        "a coding with a parameter",
        b"Transfer-Encoding: chunked;a=b\r\n\r\n" + BODY,
        REJECTED,
    ),
    ("a coding with a space", b"Transfer-Encoding : chunked\r\n\r\n" + BODY, REJECTED),
    ("a coding folded", b"Transfer-Encoding:\r\n chunked\r\n\r\n" + BODY, REJECTED),
    ("a coding in capitals", b"TRANSFER-ENCODING: CHUNKED\r\n\r\n" + BODY, OPEN),
    (
        "two different lengths",
        b"Content-Length: 7\r\nContent-Length: 8\r\n\r\nvalue=a",
        REJECTED,
    ),
    (
        "two equal lengths",
        b"Content-Length: 7\r\nContent-Length: 7\r\n\r\nvalue=a",
        REJECTED,
    ),
    (
        "an empty and a full length",
        b"Content-Length:\r\nContent-Length: 7\r\n\r\nvalue=a",
        REJECTED,
    ),
    ("a list of lengths", b"Content-Length: 7, 7\r\n\r\nvalue=a", REJECTED),
    ("a length with a sign", b"Content-Length: +7\r\n\r\nvalue=a", REJECTED),
    ("a negative length", b"Content-Length: -1\r\n\r\nvalue=a", REJECTED),
    ("a length in hexadecimal", b"Content-Length: 0x7\r\n\r\nvalue=a", REJECTED),
    ("a length with an underscore", b"Content-Length: 1_0\r\n\r\nvalue=a", REJECTED),
    ("a length with a space", b"Content-Length : 7\r\n\r\nvalue=a", REJECTED),
    ("a length with a NUL", b"Content-Length: 7\x00\r\n\r\nvalue=a", REJECTED),
    (
        "a length of 2^64",
        b"Content-Length: 18446744073709551616\r\n\r\nvalue=a",
        REJECTED,
    ),
    ("a length with zeros", b"Content-Length: 007\r\n\r\nvalue=a", OPEN),
    ("chunk sizes with a sign", CHUNKED + b"\r\n+7\r\nvalue=a\r\n0\r\n\r\n", FORM),
    ("chunk sizes with 0x", CHUNKED + b"\r\n0x7\r\nvalue=a\r\n0\r\n\r\n", FORM),
    (
        "chunk sizes with a space before",
        CHUNKED + b"\r\n 7\r\nvalue=a\r\n0\r\n\r\n",
        FORM,
    ),
    (
        "chunk sizes of 17 digits",
        CHUNKED + b"\r\n10000000000000007\r\nvalue=a\r\n0\r\n\r\n",
        FORM,
    ),
    ("a chunk longer than it says", CHUNKED + b"\r\n7\r\nvalue=ab\r\n0\r\n\r\n", FORM),
    ("a chunk ended by a line feed", CHUNKED + b"\r\n7\r\nvalue=a\n0\r\n\r\n", FORM),
    ("a chunk size with zeros", CHUNKED + b"\r\n" + b"0" * 16 + BODY, OPEN),
    ("a length with 5,000 zeros", b"Content-Length: %05001d\r\n\r\nvalue=a" % 7, OPEN),
    (
        "a chunk size ended by a line feed",
        CHUNKED + b"\r\n7\nvalue=a\r\n0\r\n\r\n",
        FORM,
    ),
    ("a line feed in an extension", CHUNKED + b"\r\n7;a\nvalue=a\r\n0\r\n\r\n", FORM),
    ("an empty chunk size", CHUNKED + b"\r\n7\r\nvalue=a\r\n\r\n\r\n", FORM),
    ("a body ended by a line feed", CHUNKED + b"\r\n7\r\nvalue=a\r\n0\r\n\n", FORM),
    ("trailers", CHUNKED + b"\r\n" + BODY[:-2] + H2C + b"A:\r\n\r\n", OPEN),
    ("chunk extensions", CHUNKED + b"\r\n7;a=b\r\nvalue=a\r\n0\r\n\r\n", OPEN),
    (
        "trailers that are no headers",
        CHUNKED + b"\r\n7\r\nvalue=a\r\n0\r\nGET / HTTP/1.1\r\n\r\n",
        FORM,
    ),
]


@pytest.mark.parametrize(
    ("split", "offer"),
    [(False, b""), (True, b""), (False, H2C)],
    ids=["whole", "byte by byte", "upgrade"],
)
@pytest.mark.parametrize(
    ("name", "framed", "how"), CASES, ids=[row[0] for row in CASES]
)
def test_ambiguous_framing_cannot_smuggle_a_request(
    make_port, read, name, framed, how, split, offer
):
    port = make_port()
    client = port.connect()
    data = HEAD + offer + framed + NEXT
    for chunk in [data[i : i + 1] for i in range(len(data))] if split else [data]:
        client.send(chunk)
        port.settle()
    statuses = [response.status for response in read(client.output)]
    expected = {
        REJECTED: [400],
        FORM: [400],
        OPEN: [201, 404],
    }[how]
    assert statuses == expected
    assert client.end == ("open" if how == OPEN else client.end)
    assert client.end != "open" or how == OPEN
    stored = [] if how in {REJECTED, FORM} else ["a"]
    listing = port.request("GET", "/v2/keys").body.decode()
    assert [
        name for name in ("a", "smuggled") if f'"key":"/{name}"' in listing
    ] == stored


@pytest.mark.parametrize("length", [b"", b"Content-Length: 7\r\n"])
def test_http_1_0_with_transfer_encoding_is_rejected(port, read, length):
    head = OLD + CHUNKED + length + b"Connection: keep-alive\r\n\r\n"
    output, end = port.fetch(head + BODY + NEXT)
    assert [response.status for response in read(output)] == [400]
    assert end == "half"
