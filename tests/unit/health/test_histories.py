"""What ``kvctl check`` and the web UI say about members with different histories."""

import pytest

from kvd.health.findings import Level
from kvd.health.health import check_cluster, summarize_health
from kvd.health.histories import describe_sides
from tests.unit.cli.kvctl.observations import (
    healthy_observation,
    unreachable_observation,
)


def ignoring(name, *others, **more):
    metrics = {f"kvd_history_differs{{To=a{it},name={it}}}": 1 for it in others}
    return healthy_observation(name, metrics=metrics, **more)


def survivor(name, *others):
    return ignoring(name, *others, healthy=False, leader="", commit=10**6)


MAJORITY = [ignoring("m1", "m3", state="leader"), ignoring("m2", "m3")]
VIEWS = {
    "both sides": [*MAJORITY, survivor("m3", "m1", "m2")],
    "the majority": [*MAJORITY, unreachable_observation("m3")],
    "the survivor": [
        *map(unreachable_observation, ("m1", "m2")),
        survivor("m3", "m1", "m2"),
    ],
}


@pytest.mark.parametrize("observations", VIEWS.values(), ids=VIEWS)
def test_every_view_names_the_members_and_gives_no_other_advice(observations):
    summary = summarize_health(observations)
    assert (summary.level, summary.failure_tolerance) == (Level.PROBLEM, 0)
    assert summary.title == "The members have different histories."
    findings = [it for it in check_cluster(observations) if it.level is not Level.OK]
    assert [it.about for it in findings] == ["quorum", "history"]
    assert all(name in findings[1].message for name in ("m1", "m2", "m3"))
    assert all("Disk snapshots" in it.advice for it in findings)


def test_difference_that_both_sides_report_is_described_once():
    observations = [*MAJORITY, survivor("m3", "m1")]
    expected = "the history of m1 and m2 differs from that of m3"
    assert describe_sides(observations) == expected


def test_member_that_the_other_side_knows_only_by_its_id_is_named():
    stranger = {"kvd_history_differs{To=am2,name=am2}": 1}
    observations = [healthy_observation("m1", metrics=stranger), ignoring("m2", "m1")]
    assert describe_sides(observations) == "the history of m1 differs from that of m2"


def test_third_history_is_described_too():
    observations = [ignoring("m1", "m2", "m3"), ignoring("m2", "m1", "m3")]
    assert describe_sides(observations).count("differs") == 2


def test_member_of_the_other_side_that_the_list_lacks_is_reported():
    observations = [ignoring(name, "9f") for name in ("m1", "m2", "m3")]
    assert summarize_health(observations).level is Level.PROBLEM
    assert describe_sides(observations).endswith("differs from that of 9f")
