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
def test_flag_consumes_next_argument_only_if_it_takes_a_value(words, flag, rest):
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
def test_invalid_flag_is_rejected_with_go_error_message(words, problem):
    with pytest.raises(FlagError, match=problem):
        pop_flag(words, needs_text)


@pytest.mark.parametrize("word", ["a", "-", "--", ""])
def test_argument_is_a_flag_only_if_it_has_a_dash_followed_by_a_name(word):
    with pytest.raises(NotAFlag):
        pop_flag([word], needs_text)
