"""Tests for parsing JSON responses from the members, auth and v3 APIs."""

import pytest

from kvd.cli.kvctl.connection import documents
from kvd.cli.kvctl.errors import InvalidResponse
from tests.support.stack import TOO_DEEP, call_on_fixed_stack


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        (b"", "the response is not valid JSON: b''"),
        (b'{"a":1', "the response is not valid JSON: b'{\"a\":1'"),
        (b"x" * 999, f"the response is not valid JSON: {b'x' * 100!r}"),
        (b'"text"', "the response is not a JSON object: 'text'"),
        (
            b"[" + b"1," * 99 + b"1]",
            f"the response is not a JSON object: {[1] * 99}"[:135],
        ),
    ],
)
def test_non_object_json_response_is_an_error(body, problem):
    with pytest.raises(InvalidResponse) as bad:
        documents.parse_object(body)
    assert str(bad.value) == problem


def test_deeply_nested_json_is_an_error():
    with pytest.raises(InvalidResponse, match="nested too deeply"):
        call_on_fixed_stack(documents.parse_object, b"[" * TOO_DEEP + b"]" * TOO_DEEP)


def test_json_with_invalid_utf8_or_null_is_parsed_without_error():
    assert documents.parse_object(b'{"user":"\xff"}') == {"user": "\udcff"}
    assert documents.parse_object(b"null") == {}
