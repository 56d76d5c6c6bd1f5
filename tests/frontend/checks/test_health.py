"""Tests for the one-sentence summary of a cluster's health."""

import pytest

from kvd.frontend.checks.health import ClusterState, MemberState, summarize_health


def cluster(size=3, *, silent=0, **last):
    members = [
        MemberState(name=f"etcd-{number}", reachable=number <= size - silent)
        for number in range(1, size + 1)
    ]
    if last:
        members[-1] = MemberState(name=f"etcd-{size}", **last)
    return members


@pytest.mark.parametrize(
    ("members", "other", "verdict"),
    [
        (cluster(1), {}, "well: The only member is healthy."),
        (cluster(2), {}, "well: Both members are healthy."),
        (
            cluster(3),
            {},
            "well: All 3 members are healthy.",
        ),
        (
            cluster(5),
            {},
            "well: All 5 members are healthy.",
        ),
        (cluster(3, silent=1), {}, "watch: etcd-3 is unreachable."),
        (cluster(5, silent=2), {}, "watch: etcd-4 and etcd-5 are unreachable."),
        (
            cluster(3, reachable=False, started=False),
            {},
            "watch: etcd-3 has never been started.",
        ),
        (
            cluster(3, silent=2),
            {},
            "broken: Quorum lost: 2 of 3 members are unreachable.",
        ),
        (
            cluster(2, silent=1),
            {},
            "broken: Quorum lost: 1 of 2 members is unreachable.",
        ),
        (
            cluster(3, silent=2),
            {"up_seconds": 1, "leaderless_seconds": 1},
            "watch: This member has just started and is connecting to its peers.",
        ),
        (
            cluster(3),
            {"leaderless_seconds": 1},
            "watch: A leader election is in progress.",
        ),
        (
            cluster(3),
            {"leaderless_seconds": 12},
            "broken: Writes are failing: no leader for 12 s.",
        ),
        (
            cluster(1, free_bytes=61_000_000),
            {"floor_bytes": 64_000_000},
            "broken: Out of disk space, rejecting writes: 61 MB free, 64 MB needed.",
        ),
        (
            cluster(3, free_bytes=61_000_000),
            {"floor_bytes": 64_000_000},
            "watch: etcd-3 is rejecting writes: 61 MB free, 64 MB needed.",
        ),
        (
            cluster(3, behind=488_000),
            {"commit": 900_000},
            "watch: etcd-3 is catching up: 412,000 of 900,000 entries.",
        ),
        (
            [*cluster(3), MemberState(name="etcd-4", votes=False, reachable=False)],
            {},
            "watch: etcd-4 is unreachable.",
        ),
    ],
)
def test_health_summary_describes_each_cluster_state(members, other, verdict):
    judged = summarize_health(ClusterState(members=members, **other))
    assert f"{judged.health.value}: {judged.title}" == verdict


@pytest.mark.parametrize(
    ("members", "spare", "advice"),
    [
        (
            cluster(5, silent=1),
            1,
            "Writes still succeed. The cluster can tolerate 1 more failure.",
        ),
        (
            cluster(5, silent=2),
            0,
            "Writes still succeed. Another failure would lose the quorum.",
        ),
        (
            cluster(2, silent=1),
            -1,
            "Writes fail until you start it, then resume automatically.",
        ),
        (
            cluster(3, silent=2),
            -1,
            "Writes fail until you start 1 of them, then resume automatically.",
        ),
        (
            cluster(5, silent=4),
            -2,
            "Writes fail until you start 2 of them, then resume automatically.",
        ),
    ],
)
def test_advice_states_how_many_more_failures_are_tolerated(members, spare, advice):
    judged = summarize_health(ClusterState(members=members))
    assert (judged.spare, judged.advice) == (spare, advice)


@pytest.mark.parametrize(
    ("size", "advice"),
    [
        (1, "The cluster cannot tolerate a failure."),
        (2, "The cluster cannot tolerate a failure."),
        (3, "The cluster can tolerate 1 failure."),
        (5, "The cluster can tolerate 2 failures."),
    ],
)
def test_healthy_cluster_reports_its_fault_tolerance(size, advice):
    assert summarize_health(ClusterState(members=cluster(size))).advice == advice
