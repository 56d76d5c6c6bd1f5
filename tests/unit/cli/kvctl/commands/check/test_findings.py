"""Tests for the output formats and exit status of ``kvctl check``."""

import json

import pytest

from kvd.cli.kvctl.commands.check.command import exit_status, format_json, format_text
from kvd.health.findings import ok, problem, warning

GOOD = ok("quorum", "3 of 3")
ODD = warning("clock", "2 s apart", "NTP")
BAD = problem("disk", "on tmpfs", "a disk")


@pytest.mark.parametrize(
    ("findings", "status"), [([], 0), ([GOOD], 0), ([GOOD, ODD], 0), ([BAD, GOOD], 1)]
)
def test_exit_status_is_nonzero_for_problems_but_not_for_warnings(findings, status):
    assert exit_status(findings) == status


def test_text_output_shows_advice_below_each_finding():
    assert format_text([GOOD, ODD, BAD]) == [
        "ok       quorum  3 of 3",
        "warning  clock   2 s apart",
        "                 -> NTP",
        "problem  disk    on tmpfs",
        "                 -> a disk",
        "1 ok, 1 warning, 1 problem",
    ]


def test_json_output_has_one_object_per_finding():
    assert json.loads(format_json([ODD])) == [
        {
            "level": "warning",
            "check": "clock",
            "message": "2 s apart",
            "advice": "NTP",
        }
    ]


def test_control_characters_in_findings_are_escaped():
    hostile = "\x1b[31m\x07\n"
    lines = format_text([problem("size", hostile, hostile)])
    assert all(line.isprintable() for line in lines)
