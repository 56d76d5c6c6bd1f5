"""
Tests that flags parse as in Go's flag package and urfave/cli 1.22 (etcdctl 3.4.23).
"""

from __future__ import annotations

import pytest

from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.flags import (
    move_flags_to_front,
    parse,
    parse_flag_declarations,
)

FLAGS = parse_flag_declarations(
    """\
--recursive, -r         list subdirectories, too
--output, -o format=simple  output format
--roles role...         a role's name
--ttl seconds           time to live
--timeout duration=2s   time limit""".splitlines()
)


def parse_line(line: str):
    return parse(FLAGS, line.split())


@pytest.mark.parametrize(
    ("line", "name", "value", "words"),
    [
        ("", "output", "simple", []),
        ("", "timeout", 2.0, []),
        ("--recursive /a", "recursive", True, ["/a"]),
        ("-recursive", "recursive", True, []),
        ("-r", "recursive", True, []),
        ("-r=false /a", "recursive", False, ["/a"]),
        ("--recursive=T", "recursive", True, []),
        ("-o json", "output", "json", []),
        ("--o=json", "output", "json", []),
        ("-o=a=b", "output", "a=b", []),
        ("-o --", "output", "--", []),
        ("-o= x", "output", "", ["x"]),
        ("--roles a --roles b,c", "roles", ("a", "b,c"), []),
        ("--ttl 0x10", "ttl", 16, []),
        ("--ttl -1", "ttl", -1, []),
        ("--ttl 0o10", "ttl", 8, []),
        ("--ttl 0b11", "ttl", 3, []),
        ("--ttl 1_000", "ttl", 1000, []),
        ("--timeout 1m30s", "timeout", 90.0, []),
        ("--timeout .5h", "timeout", 1800.0, []),
        ("--timeout 0", "timeout", 0.0, []),
        ("--timeout -1.5ms", "timeout", -0.0015, []),
        ("-- -r", "recursive", False, ["-r"]),
        ("-r --recursive=false", "recursive", False, []),  # the last one counts
        ("/a -r", "recursive", False, ["/a", "-r"]),
        ("- -r", "recursive", False, ["-", "-r"]),
        ("-r -- -- x", "recursive", True, ["--", "x"]),
    ],
)
def test_flags_are_parsed_up_to_first_positional_argument(line, name, value, words):
    values, rest = parse_line(line)
    assert values[name] == value
    assert rest == words


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("-x", "flag provided but not defined: -x"),
        ("--x=1", "flag provided but not defined: -x"),
        ("-rr", "flag provided but not defined: -rr"),
        ("---r", "bad flag syntax: ---r"),
        ("--=x", "bad flag syntax: --=x"),
        ("-=", "bad flag syntax: -="),
        ("-o", "flag needs an argument: -o"),
        ("-r=maybe", 'invalid value "maybe" for flag -r: expected true or false'),
        ("--ttl x", 'invalid value "x" for flag -ttl: expected seconds'),
        ("--ttl=", 'invalid value "" for flag -ttl: expected seconds'),
        ("--ttl 08", 'invalid value "08" for flag -ttl: expected seconds'),
        (
            "--ttl 9223372036854775808",
            'invalid value "9223372036854775808" for flag -ttl: expected seconds',
        ),
        ("--timeout 1", 'invalid value "1" for flag -timeout: expected duration'),
        ("--timeout 1d", 'invalid value "1d" for flag -timeout: expected duration'),
        (
            "--timeout 2562048h",
            'invalid value "2562048h" for flag -timeout: expected duration',
        ),
    ],
)
def test_invalid_flag_reports_go_style_error(line, problem):
    with pytest.raises(CommandError) as caught:
        parse_line(line)
    assert str(caught.value) == problem


@pytest.mark.parametrize(
    ("line", "moved"),
    [
        ("/a -r", "-r /a"),
        ("/a -r /b", "-r /b /a"),  # the next word moves even after a boolean flag
        ("/a -r -o json", "-r -o json /a"),
        ("/a -r=true /b", "-r=true /a /b"),
        ("/a -1", "/a -1"),
        ("-x /a", "-x /a"),
        ("/a -- -r", "-- /a -r"),
        ("-r -- /a", "-r -- /a"),
        ("-r /a -- b -o", "-r /a -- b -o"),
        ("/a b -- c", "-- /a b c"),
        ("/a - -o", "-o /a -"),
    ],
)
def test_flags_of_a_command_are_reordered_before_its_positional_arguments(line, moved):
    assert move_flags_to_front(FLAGS, line.split()) == moved.split()


@pytest.mark.parametrize(
    ("line", "moved"),
    [
        ("/a -r /b --ttl 5", "-r --ttl 5 /a /b"),
        ("/a --output -r", "--output -r /a"),
        ("/a --output=x -z", "--output=x -z /a"),
        ("/a -r -- -5", "-r -- /a -5"),
    ],
)
def test_v3_flags_are_reordered_like_etcdctl_3(line, moved):
    assert move_flags_to_front(FLAGS, line.split(), strictly=True) == moved.split()
