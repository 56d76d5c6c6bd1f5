"""Tests for the output formats and exit status of ``kvctl check``."""

import json

import pytest

from kvd.cli.kvctl.commands.check.command import (
    check_builds,
    exit_status,
    format_json,
    format_text,
)
from kvd.health.findings import ok, problem, warning
from kvd.health.member import Member
from kvd.health.observations import Observation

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


def observed(**builds):
    """Return members with these values of the metric. None is an older release."""
    return [
        Observation(
            member=Member(name, name=name),
            metrics={} if value is None else {("kvd_native_build", ()): value},
        )
        for name, value in builds.items()
    ]


def test_members_on_the_pure_build_get_one_hint_that_keeps_the_exit_status():
    (hint,) = check_builds(observed(a=0, b=1, c=None, d=0))
    assert hint.message == "a and d run the pure-Python build"
    assert "make compiled" in hint.advice
    assert format_text([hint])[-1] == "1 ok, 0 warnings, 0 problems"
    assert exit_status([hint]) == 0


def test_native_members_and_older_releases_get_no_hint():
    assert list(check_builds(observed(a=1, b=None))) == []
