"""Tests for encoding and decoding the lines of an export file."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.cli.kvctl.transfer.records import (
    EndMarker,
    Header,
    MalformedLine,
    Record,
    decode,
    encode,
    encode_with_replacement,
)

NAMES = st.text(
    st.characters(exclude_characters="/", exclude_categories=("Cs",)), min_size=1
).filter(lambda name: name not in {".", ".."})
KEYS = st.lists(NAMES, min_size=1, max_size=4).map(lambda names: "/" + "/".join(names))
REST = {"ttl": st.none() | st.integers(0, 2**63 - 1), "lossy": st.booleans()}
RECORDS = st.builds(
    Record, KEYS.map(str.encode), st.binary(max_size=50), **REST
) | st.builds(Record, KEYS.map(lambda key: f"{key}/".encode()), st.just(b""), **REST)
HEADERS = st.builds(
    Header,
    prefix=st.just("/") | KEYS,
    index=st.integers(0, 2**63 - 1),
    piecewise=st.booleans(),
)
ENDS = st.builds(EndMarker, st.integers(0, 10**9))


@given(RECORDS | HEADERS | ENDS)
def test_export_lines_round_trip(line):
    data = encode(line)
    assert data.endswith(b"\n")
    assert data.count(b"\n") == 1
    assert decode(data.decode()) == line


def test_export_format_matches_the_documentation():
    header = Header(prefix="/", index=9)
    assert [
        encode(item)
        for item in (
            header,
            Record(b"/empty/", b""),
            Record(b"/session", "späť".encode(), ttl=27),
            Record(b"/bytes", b"\xff"),
            Record("/\ufffd".encode(), b"x", lossy=True),
            EndMarker(4),
        )
    ] == [
        (
            b'{"format":"kvd-export","version":1,"prefix":"/","index":9,'
            b'"consistency":"index"}\n'
        ),
        b'{"key":"/empty","dir":true}\n',
        '{"key":"/session","value":"späť","ttl":27}\n'.encode(),
        b'{"key":"/bytes","value64":"/w=="}\n',
        '{"key":"/\ufffd","value":"x","lossy":true}\n'.encode(),
        b'{"end":4}\n',
    ]


HEADER = {
    "format": "kvd-export",
    "version": 1,
    "prefix": "/",
    "index": 9,
    "consistency": "index",
}
BAD = {
    "JSON": (b"{", "one JSON object"),
    "no object": (b"[]", "one JSON object"),
    "huge list": (
        b'{"key":"/a","value":"","x":[' + b"{}," * 5000 + b"{}]}",
        "one JSON",
    ),
    "too deep": (b"[" * 100_000, "one JSON object"),
    "other format": ({**HEADER, "format": "x"}, '"format":"kvd-export"'),
    "other version": ({**HEADER, "version": 3}, '"version":1'),
    "other consistency": ({**HEADER, "consistency": "x"}, '"consistency"'),
    "no consistency": ({**HEADER, "consistency": {}}, '"consistency"'),
    "index below 0": (
        {**HEADER, "index": -1},
        '"index" field must be a non-negative integer',
    ),
    "no prefix": (
        {**HEADER, "prefix": None},
        '"prefix" field must be a key that begins with /',
    ),
    "end is text": ({"end": "4"}, '"end" field must be a non-negative integer'),
    "end is true": ({"end": True}, "non-negative integer"),
    "no slash": ({"key": "a", "value": ""}, "begins with /"),
    "empty name": ({"key": "/a//b", "value": ""}, "without empty"),
    "dots": ({"key": "/a/../b", "value": ""}, "without empty"),
    "half a character": ({"key": "/\ud800", "value": ""}, "valid Unicode"),
    "half in the value": ({"key": "/a", "value": "\ud800"}, "valid Unicode"),
    "no content": ({"key": "/a"}, "exactly one of"),
    "two contents": ({"key": "/a", "value": "", "dir": True}, "exactly one of"),
    "no directory": ({"key": "/a", "dir": False}, '"dir" field must be true'),
    "value is a number": ({"key": "/a", "value": 1}, '"value" field must be a string'),
    "no base64": ({"key": "/a", "value64": "*"}, "base64"),
    "ttl is a fraction": (
        {"key": "/a", "value": "", "ttl": 1.5},
        "non-negative integer",
    ),
    "ttl too large": ({"key": "/a", "value": "", "ttl": 2**63}, "non-negative integer"),
    "lossy is text": ({"key": "/a", "value": "", "lossy": "no"}, "true or false"),
}


@pytest.mark.parametrize("name", BAD)
def test_malformed_line_error_says_what_was_expected(name):
    line, expected = BAD[name]
    data = line if isinstance(line, bytes) else json.dumps(line).encode()
    with pytest.raises(MalformedLine, match=r"expected|must") as raised:
        decode(data.decode())
    assert expected in str(raised.value)


def test_long_value_with_escapes_and_brackets_is_decoded():
    record = Record(b"/a", b'[{"a\\":\n1},' * 50_000)
    assert decode(encode(record).decode()) == record


def test_unknown_fields_are_ignored():
    assert decode('{"key":"/a","value":"b","owner":"c"}') == Record(b"/a", b"b")


def test_v3_lines_round_trip():
    header = Header(prefix="/a", index=7, api="3")
    for line in (header, Record(b"/a\xff", b"\xff", 42, 5), Record(b"no slash//", b"")):
        assert decode(encode(line, "3").decode(), "3") == line


@pytest.mark.parametrize(
    "fields",
    [
        '"key":"a","dir":true',
        '"key":"a","value":"","lease":"x"',
        '"key":"a","value":"","ttl":5',
        '"key":"a","value":"","lease":"2a"',
        '"key":"","value":""',
    ],
)
def test_invalid_v3_record_is_rejected(fields):
    with pytest.raises(MalformedLine):
        decode(f"{{{fields}}}", "3")


def test_invalid_utf8_is_replaced_byte_by_byte_as_the_v2_server_does():
    text = b"\xf0\x9f\x98".decode(errors="surrogateescape")
    assert encode_with_replacement(text) == ("\ufffd" * 3).encode()
    assert encode_with_replacement("ä") == "ä".encode()


def test_text_is_escaped_exactly_as_by_the_json_module():
    for character in [*map(chr, range(0x100)), "\u2028", "\U0001f600"]:
        text = f"a{character}b"
        document = {"key": text, "value": text}
        expected = json.dumps(document, ensure_ascii=False, separators=(",", ":"))
        line = encode(Record(text.encode(), text.encode()), "3")
        assert line.decode() == f"{expected}\n"
