"""JSON of the APIs beside the keys."""

import pytest

from kvd.cli.kvctl import documents
from kvd.cli.kvctl.errors import InvalidResponse


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        (b"", "the response is not valid JSON: b''"),
        (b'{"a":1', "the response is not valid JSON: b'{\"a\":1'"),
        (b"[" * 99_999, f"the response is not valid JSON: {b'[' * 100!r}"),
        (b'"text"', "the response is not a JSON object: 'text'"),
        (
            b"[" + b"1," * 99 + b"1]",
            f"the response is not a JSON object: {[1] * 99}"[:135],
        ),
    ],
)
def test_what_is_no_object_is_told(body, problem):
    with pytest.raises(InvalidResponse) as bad:
        documents.parse_object(body)
    assert str(bad.value) == problem


def test_lists_within_lists_without_end_are_told():
    """Python 3.14 reads them; before, they were too deep."""
    with pytest.raises(InvalidResponse, match=r"^the response is not valid JSON"):
        documents.parse_object(b"[" * 30_000 + b"]" * 30_000)


def test_bytes_that_are_no_text_do_no_harm():
    assert documents.parse_object(b'{"user":"\xff"}') == {"user": "\udcff"}
    assert documents.parse_object(b"null") == {}
