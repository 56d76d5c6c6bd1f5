"""Tests for Go-compatible string handling, header parsing and chunked decoding."""

import contextlib
import posixpath
import string
from collections.abc import Collection

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.base.gocompat import strings
from tests.support.reactor_timing import ITERATION_MAX_MS, iteration_ms
from tests.support.sizes import random_runs

MS = 10**6
MIB = 2**20
HEX = "0123456789abcdefABCDEF"


@pytest.mark.parametrize(
    ("nanoseconds", "shown"),
    [
        (0, "0s"),
        (1, "1ns"),
        (999, "999ns"),
        (1_500, "1.5µs"),
        (12_300_000, "12.3ms"),
        (10**9, "1s"),
        (3_390 * MS, "3.39s"),
        (59_999_999_999, "59.999999999s"),
        (60 * 10**9, "1m0s"),
        (612_280 * MS, "10m12.28s"),
        (3_600 * 10**9, "1h0m0s"),
        (100 * 3_600 * 10**9 + 1, "100h0m0.000000001s"),
        (-1_500 * MS, "-1.5s"),
    ],
)
def test_duration_is_formatted_like_go(nanoseconds, shown):
    assert strings.format_duration(nanoseconds) == shown


@pytest.mark.parametrize(
    ("data", "shown"),
    [
        (b"abc", '"abc"'),
        (b'a"\\', '"a\\"\\\\"'),
        (b"\n\x00\x7f", '"\\n\\x00\\x7f"'),
        ("é\u0085\u2028".encode(), '"é\\u0085\\u2028"'),
        (b"\xff\xc3", '"\\xff\\xc3"'),
        ("\U000e0001😀".encode(), '"\\U000e0001😀"'),
    ],
)
def test_string_is_quoted_like_go(data, shown):
    assert strings.quote(data) == shown


@settings(max_examples=random_runs(100), deadline=None)
@given(st.text(alphabet="/.ab", max_size=20))
def test_clean_path_matches_posixpath_normpath(path):
    path = f"/{path}"
    clean = strings.clean_path(path.encode()).decode()
    slow = "/" + posixpath.normpath(path).lstrip("/")
    assert clean in {slow, f"{slow}/"}
    assert clean.endswith("/") == (path.endswith("/") or slow == "/")
    assert strings.clean_path(clean.encode()).decode() == clean
    assert strings.is_clean_path(path.encode()) == (path == clean)
    assert not strings.is_clean_path(path.lstrip("/").encode())


@settings(max_examples=100, deadline=None)
@given(st.binary(max_size=30))
def test_escape_path_round_trips_through_unescape(data):
    assert strings.unescape(strings.escape_path(data).encode()) == data


PATH_AS_IS = (string.ascii_letters + string.digits + "-_.~$&+,/:;=@").encode()


def reference_escape(data: bytes, as_is: Collection[int]) -> str:
    return "".join(chr(byte) if byte in as_is else f"%{byte:02X}" for byte in data)


@settings(max_examples=100, deadline=None)
@given(st.binary() | st.text(alphabet="\n\r\t =#%.3D2Eä", max_size=200).map(str.encode))
def test_percent_encoding_matches_a_byte_by_byte_reference_implementation(data):
    assert strings.escape_path(data) == reference_escape(data, PATH_AS_IS)


@pytest.mark.parametrize(
    "unit", [b"\xff", b"a\xff", b"#", b"%", b"!\"%'()*<>?[\\]^`{|}"]
)
def test_escaping_one_mib_does_not_block_the_reactor(unit):
    data = unit * (MIB // len(unit))
    assert iteration_ms(lambda: strings.escape_path(data)) < ITERATION_MAX_MS


def reference_unescape(data: bytes) -> bytes | str:
    """Decode escapes byte by byte like Go, returning the result or an error message."""
    out = bytearray()
    at = 0
    while at < len(data):
        escape = data[at : at + 3]
        if not escape.startswith(b"%"):
            out += escape[:1]
            at += 1
        elif len(escape) == 3 and all(chr(item) in HEX for item in escape[1:]):
            out.append(int(escape[1:], 16))
            at += 3
        else:
            return f"invalid URL escape {strings.quote(escape)}"
    return bytes(out)


@settings(max_examples=random_runs(200), deadline=None)
@given(st.text(alphabet="%%%%==4aF\r\n_ .", max_size=16))
def test_unescape_matches_go_reference_implementation(text):
    data = text.encode()
    try:
        meant: bytes | str = strings.unescape(data)
    except strings.BadEscapeError as error:
        meant = str(error)
    assert meant == reference_unescape(data)


# Each value fills the largest allowed header. The first once hung a member with only
# 138 bytes, because a backslash sequence could match the pattern in two ways.
HOSTILE_MEDIA_TYPES = [
    b'a/b; a="' + b"\\(" * (MIB // 2),
    b'a/b; a="' + b"\\" * MIB,
    b'a/b; a="' + b"x\\" * (MIB // 2),
    b"a/b" + b"".join(b";%x=b" % number for number in range(MIB // 8)),
    b"a/b" + b" ;" * (MIB // 2),
    b"a/b;" + b" " * MIB,
    b"a/b; " + b"a" * MIB,
    b"a" * MIB,
]


@pytest.mark.parametrize("value", HOSTILE_MEDIA_TYPES, ids=lambda value: value[:12])
def test_parsing_huge_content_type_does_not_block_the_reactor(value):
    def parse() -> None:
        with contextlib.suppress(strings.MediaTypeError):
            strings.parse_media_type(value)

    assert iteration_ms(parse) < ITERATION_MAX_MS


SPECIAL = b'()<>@,;:\\"/[]?='


def quoted_end(text: bytes) -> int | None:
    """Find the end of a quoted string like Go's ``mime.consumeValue``, or None."""
    at = 1
    while at < len(text):
        if text[at] == ord('"'):
            return at + 1
        if text[at] == ord("\\") and at + 1 < len(text) and text[at + 1] in SPECIAL:
            at += 1
        elif text[at] in b"\r\n":
            return None
        at += 1
    return None


@settings(max_examples=random_runs(200), deadline=None)
@given(st.text(alphabet='\\\\\\""(x\n', max_size=12))
def test_quoted_content_type_parameter_is_valid_exactly_when_it_is_valid_in_go(text):
    value = f'"{text}'.encode()
    _, problem = strings.parse_media_type(b"a/b; a=" + value)
    end = quoted_end(value)
    rest = b"x" if end is None else value[end:].strip()
    assert bool(problem) == (rest not in {b"", b";"})


def test_content_type_with_over_1000_parameters_is_invalid():
    parameters = [b";a%d=b" % number for number in range(1001)]
    assert strings.parse_media_type(b"a/b" + b"".join(parameters[:1000])) == (
        b"a/b",
        "",
    )
    kind, problem = strings.parse_media_type(b"a/b" + b"".join(parameters))
    assert (kind, problem) == (b"a/b", "mime: invalid media parameter")
