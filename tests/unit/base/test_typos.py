"""Recognizing misspelled names."""

import pytest

from kvd.base.typos import is_within_one_typo


@pytest.mark.parametrize(
    "name", ["12345", "123456", "2345", "1245", "1234", "12x45", "21345", "12354"]
)
def test_name_with_at_most_one_typo_is_recognized(name):
    assert is_within_one_typo(name, "12345")


@pytest.mark.parametrize("name", ["", "123", "12x456", "21354", "52341"])
def test_name_with_more_typos_is_not_recognized(name):
    assert not is_within_one_typo(name, "12345")
