"""Parsing of the ``grpc-timeout`` header."""

import pytest

from kvd.frontend.v3.calls import parse_grpc_timeout


@pytest.mark.parametrize(
    ("value", "seconds"),
    [
        (b"2H", 7200),
        (b"03M", 180),
        (b"0S", 0),
        (b"1590m", 1.59),
        (b"99999999u", 99.999999),
        (b"7n", 7e-9),
    ],
)
def test_grpc_timeout_header_is_parsed_as_up_to_eight_digits_and_a_unit(value, seconds):
    assert parse_grpc_timeout(value) == pytest.approx(seconds)


@pytest.mark.parametrize(
    "value",
    [b"", b"S", b"12", b"1s", b"-1S", b"/S", b":S", b"1 S", b"1S\n", b"123456789n"],
)
def test_malformed_grpc_timeout_is_parsed_as_none(value):
    assert parse_grpc_timeout(value) is None
