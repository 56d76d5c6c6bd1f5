"""Tests that kvctl understands the flag spellings of etcdctl 2 and 3."""

import pytest

from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.program import parse


def parse_line(line: str):
    return parse(line.split(), {"KVCTL_API": "2"})


@pytest.mark.parametrize(
    ("line", "name", "value", "args"),
    [
        ("ls", "output", "simple", ""),
        ("ls", "timeout", 2.0, ""),
        ("ls /a -r", "recursive", True, "/a"),
        ("ls -recursive", "recursive", True, ""),
        ("ls -rp", "recursive", True, ""),
        ("ls -r=false /a", "recursive", False, "/a"),
        ("ls --recursive=T", "recursive", True, ""),
        ("ls -r --recursive=false", "recursive", False, ""),
        ("ls -- -recursive", "recursive", False, "-recursive"),
        ("ls recursive", "recursive", False, "recursive"),
        ("ls -r -- --", "recursive", True, "--"),
        ("mk /q --in-order 5", "in-order", True, "/q 5"),
        ("-u=a=b ls", "username", "a=b", ""),
        ("-u -- ls", "username", "--", ""),
        ("-u= ls", "username", "", ""),
        ("-username ann ls", "username", "ann", ""),
        ("set /a --swap-with-value -ttl b", "swap-with-value", "-ttl", "/a b"),
        ("set /a -- -debug", "debug", False, "/a -debug"),
        ("user grant u -roles a --roles b,c", "roles", ("a", "b,c"), "u"),
        ("exec-watch /a -- ls -r -- x", "recursive", False, "/a ls -r -- x"),
        ("set /a -1h --ttl 5", "ttl", 5, "/a -1h"),
        ("mkdir /a --ttl 0x10", "ttl", 16, "/a"),
        ("watch /a --after-index -1", "after-index", -1, "/a"),
        ("--timeout 1m30s ls", "timeout", 90.0, ""),
        ("--timeout 0 ls", "timeout", 0.0, ""),
        ("--api 3 get /a -w=json", "output", "json", "/a"),
        ("--api 3 -w json get /a", "output", "json", "/a"),
        ("--api 3 -w json get /a -w simple", "output", "simple", "/a"),
        ("--api 3 lease --timeout 9s list", "timeout", 9.0, ""),
        ("--api 3 del /a --prefix=false", "prefix", False, "/a"),
        ("--api 3 get /a --key k.pem", "key-file", "k.pem", "/a"),
        ("--api 3 --debug get /a --debug=false", "debug", False, "/a"),
        ("--api 3 watch a b -- ls --prefix", "prefix", False, "a b"),
        ("--api 3 watch --prefix -- -a -- ls", "prefix", True, "-a"),
        ("--api 3 --user root user get ann", "username", "root", "ann"),
    ],
)
def test_flag_spelling_is_understood(line, name, value, args):
    parsed = parse_line(line)
    assert parsed.values[name] == value
    assert list(parsed.args) == args.split()


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("ls -x", "No such option"),
        ("-o", "requires an argument"),
        ("ls -r=maybe", "not a valid boolean"),
        ("rm /a --with-index x", "'x' is not a 64-bit integer"),
        ("rm /a --with-index=", "'' is not a 64-bit integer"),
        ("rm /a --with-index 9223372036854775808", "not a 64-bit integer"),
        ("--timeout 1 ls", "'1' is not a duration, such as"),
        ("--timeout 2562048h ls", "is not a duration"),
        ("set /a b --swap-with-value", "requires an argument"),
        ("set /a two words", "unexpected extra argument"),
        ("--api 3 watch a --", "Missing command"),
        ("get /a --endpoints x", "put --endpoints before the command"),
        ("--api 3 get /a --api 2", "put --api before the command"),
    ],
)
def test_invalid_command_line_is_rejected(line, problem):
    with pytest.raises(CommandError, match=problem):
        parse_line(line)


@pytest.mark.parametrize(
    ("line", "takes_arguments"),
    [
        ("put /a -5", True),
        ("put /a -Xy9", True),
        ("register /s/1 host:80 python -m http.server", True),
        ("member list -x", False),
    ],
)
def test_unknown_option_suggests_two_dashes_if_it_can_be_an_argument(
    line, takes_arguments
):
    with pytest.raises(CommandError, match="No such option") as raised:
        parse_line(f"--api 3 {line}")
    assert ("put -- before" in raised.value.hint) == takes_arguments
