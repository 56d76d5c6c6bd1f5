"""Flags by the rules of Go's ``flag`` package."""

import pytest

from kvd.base.gocompat.flags import FlagError, NotAFlag, pop_flag, undefined_flag_error

KNOWN = {"name": True, "on": False}


def needs_text(name):
    if name not in KNOWN:
        raise undefined_flag_error(name, " (see --help)")
    return KNOWN[name]


@pytest.mark.parametrize(
    ("words", "flag", "rest"),
    [
        (["--name", "a", "b"], ("name", "a"), ["b"]),
        (["-name=a=b", "c"], ("name", "a=b"), ["c"]),
        (["--name="], ("name", ""), []),
        (["--name", "--on"], ("name", "--on"), []),
        (["-on", "a"], ("on", None), ["a"]),
        (["--on=false"], ("on", "false"), []),
    ],
)
def test_a_flag_takes_the_next_word_only_if_it_needs_one(words, flag, rest):
    assert pop_flag(words, needs_text) == flag
    assert words == rest


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["---on"], "bad flag syntax: ---on"),
        (["-=on"], "bad flag syntax: -=on"),
        (["--off=1"], r"flag provided but not defined: -off \(see --help\)"),
        (["--name"], "flag needs an argument: -name"),
    ],
)
def test_a_flag_that_cannot_be_read_is_refused_in_gos_words(words, problem):
    with pytest.raises(FlagError, match=problem):
        pop_flag(words, needs_text)


@pytest.mark.parametrize("word", ["a", "-", "--", ""])
def test_a_word_without_a_dash_and_a_name_is_no_flag(word):
    with pytest.raises(NotAFlag):
        pop_flag([word], needs_text)
