"""JSON of the APIs beside the keys."""

import pytest

from kvd.cli.kvctl import documents
from kvd.cli.kvctl.errors import BadAnswer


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
    with pytest.raises(BadAnswer) as bad:
        documents.read(body)
    assert str(bad.value) == problem


def test_lists_within_lists_without_end_are_told():
    """Python 3.14 reads them; before, they were too deep."""
    with pytest.raises(BadAnswer, match=r"^the response is not valid JSON"):
        documents.read(b"[" * 30_000 + b"]" * 30_000)


def test_bytes_that_are_no_text_do_no_harm():
    assert documents.read(b'{"user":"\xff"}') == {"user": "\udcff"}
    assert documents.read(b"null") == {}
