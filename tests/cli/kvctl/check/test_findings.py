"""Output of findings, and the exit status that they lead to."""

from __future__ import annotations

import json

import pytest

from kvd.cli.kvctl.check.command import exit_status, format_json, format_text
from kvd.frontend.checks.findings import ok, problem, warning

GOOD = ok("quorum", "3 of 3")
ODD = warning("clock", "2 s apart", "NTP")
BAD = problem("disk", "on tmpfs", "a disk")


@pytest.mark.parametrize(
    ("findings", "status"), [([], 0), ([GOOD], 0), ([GOOD, ODD], 0), ([BAD, GOOD], 1)]
)
def test_a_problem_alone_fails_a_check(findings, status):
    assert exit_status(findings) == status


def test_what_to_do_stands_under_what_was_seen():
    assert format_text([GOOD, ODD, BAD]) == [
        "ok       quorum  3 of 3",
        "warning  clock   2 s apart",
        "                 -> NTP",
        "problem  disk    on tmpfs",
        "                 -> a disk",
        "1 ok, 1 warning, 1 problem",
    ]


def test_programs_get_json():
    assert json.loads(format_json([ODD])) == [
        {
            "level": "warning",
            "check": "clock",
            "message": "2 s apart",
            "advice": "NTP",
            "about": "clock",
            "seen": "2 s apart",
        }
    ]


def test_what_a_member_says_does_not_reach_the_terminal_as_it_is():
    hostile = "\x1b[31m\x07\n"
    lines = format_text([problem("size", hostile, hostile)])
    assert all(line.isprintable() for line in lines)
