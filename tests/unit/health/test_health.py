"""Tests for the one-sentence summary of a cluster's health."""

import pytest

from kvd.health.health import check_cluster, may_be_electing, summarize_health
from kvd.health.observations import healthy_members
from tests.unit.cli.kvctl.observations import (
    healthy_observation,
    make_member,
    unreachable_observation,
)

FULL = {
    "kvd_out_of_space": 1,
    "kvd_disk_free_bytes": 61e6,
    "kvd_disk_reserve_bytes": 64e6,
}


def observe(name, *, reachable=True, started=True, votes=True, **state):
    member = make_member(name if started else "", host=name, learner=not votes)
    build = healthy_observation if reachable else unreachable_observation
    return build(name, member=member, **state)


def cluster(size=3, *, silent=0, **last):
    members = [
        observe(f"etcd-{number}", reachable=number <= size - silent)
        for number in range(1, size + 1)
    ]
    if last:
        members[-1] = observe(f"etcd-{size}", **last)
    return members


@pytest.mark.parametrize(
    ("members", "other", "expected_summary"),
    [
        (cluster(1), {}, "ok: The only member is healthy."),
        (cluster(2), {}, "ok: Both members are healthy."),
        (
            cluster(3),
            {},
            "ok: All 3 members are healthy.",
        ),
        (
            cluster(5),
            {},
            "ok: All 5 members are healthy.",
        ),
        (cluster(3, silent=1), {}, "warning: etcd-3 is unreachable."),
        (cluster(5, silent=2), {}, "warning: etcd-4 and etcd-5 are unreachable."),
        (
            cluster(3, reachable=False, started=False),
            {},
            "warning: etcd-3:2 has never been started.",
        ),
        (
            cluster(5, silent=2, reachable=False, started=False),
            {},
            "warning: etcd-4 is unreachable.",
        ),
        (
            cluster(3, silent=2),
            {},
            (
                "problem: No quorum is reachable from here: etcd-2 and etcd-3 are "
                "unreachable."
            ),
        ),
        (
            cluster(2, silent=1),
            {},
            "problem: No quorum is reachable from here: etcd-2 is unreachable.",
        ),
        (
            cluster(3, silent=2),
            {"up_seconds": 1, "leaderless_seconds": 1},
            "warning: This member has just started and is connecting to its peers.",
        ),
        (
            cluster(3, silent=2),
            {"resumed_seconds": 1},
            "warning: This member was paused and is reconnecting to its peers.",
        ),
        (cluster(3), {"resumed_seconds": 1}, "ok: All 3 members are healthy."),
        (
            cluster(3),
            {"leaderless_seconds": 1},
            "warning: A leader election is in progress.",
        ),
        (
            cluster(3),
            {"leaderless_seconds": 12},
            "problem: Writes are failing: no leader for 12 s.",
        ),
        (
            cluster(1, metrics=FULL),
            {},
            "problem: Out of disk space, rejecting writes: 61 MB free, 64 MB needed.",
        ),
        (
            cluster(3, metrics=FULL),
            {},
            "warning: etcd-3 is rejecting writes: 61 MB free, 64 MB needed.",
        ),
        (
            [
                observe("etcd-1", commit=900_000, applied=900_000),
                observe("etcd-2", commit=900_000, applied=900_000),
                observe("etcd-3", applied=412_000),
            ],
            {},
            "warning: etcd-3 is catching up: 412,000 of 900,000 entries.",
        ),
        (
            [*cluster(3), observe("etcd-4", votes=False, reachable=False)],
            {},
            "warning: etcd-4 is unreachable.",
        ),
    ],
)
def test_health_summary_describes_each_cluster_state(members, other, expected_summary):
    summary = summarize_health(members, **other)
    assert f"{summary.level.value}: {summary.title}" == expected_summary


@pytest.mark.parametrize(
    ("members", "failure_tolerance", "advice"),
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
            "Writes fail here until it can be reached.",
        ),
        (
            cluster(3, silent=2),
            -1,
            (
                "If they are running, they may still accept writes. "
                "Writes fail here until 1 of them can be reached."
            ),
        ),
        (
            cluster(5, silent=4),
            -2,
            (
                "If they are running, they may still accept writes. "
                "Writes fail here until 2 of them can be reached."
            ),
        ),
    ],
)
def test_advice_states_how_many_more_failures_are_tolerated(
    members, failure_tolerance, advice
):
    summary = summarize_health(members)
    assert (summary.failure_tolerance, summary.advice) == (failure_tolerance, advice)


@pytest.mark.parametrize(
    "state",
    [{"reachable": False}, {"healthy": False}, {"metrics": {"kvd_save_seconds": 9}}],
)
def test_summary_and_quorum_check_count_the_same_voters(state):
    members = cluster(5, **state)
    assert summarize_health(members).failure_tolerance == 1
    assert check_cluster(members)[0].message.endswith("are healthy; 1 more can fail")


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
    assert summarize_health(cluster(size)).advice == advice


def test_cluster_without_a_leader_is_an_outage_to_an_outside_observer():
    members = [observe(name, healthy=False, leader="") for name in "ab"]
    summary = summarize_health([*members, observe("c", reachable=False)])
    assert (summary.level.value, summary.title) == (
        "problem",
        "No reachable member has a leader.",
    )


def test_unreachable_member_does_not_hide_that_the_store_is_full():
    members = [observe("a", store_is_full=True), *cluster(2, silent=1)]
    assert summarize_health(members).title.startswith("The store has reached quota")


@pytest.mark.parametrize(("lag", "level"), [(5_000, "ok"), (5_001, "warning")])
@pytest.mark.parametrize("is_stored", [False, True])
def test_summary_and_findings_agree_on_when_a_member_lags(lag, level, is_stored):
    lags = {"ab": 0, "ac": 0 if is_stored else lag}
    members = [
        observe("a", state="leader", commit=lag, applied=lag, lags=lags),
        observe("b", commit=lag, applied=lag),
        observe("c", commit=lag if is_stored else 0, applied=0),
    ]
    assert summarize_health(members).level.value == level
    assert {found.level.value for found in check_cluster(members)} == {"ok", level}


@pytest.mark.parametrize("trouble", [{"store_is_full": True}, {"metrics": FULL}])
@pytest.mark.parametrize(("size", "is_last"), [(3, True), (5, False)])
def test_other_trouble_does_not_hide_that_no_member_may_fail(trouble, size, is_last):
    members = [observe("etcd-1", **trouble), *cluster(size, silent=1)[1:]]
    assert ("Another failure" in summarize_health(members).advice) == is_last


@pytest.mark.parametrize(("silent", "has_majority"), [(1, True), (2, False)])
def test_only_a_missing_majority_is_advised_to_force_a_new_cluster(
    silent, has_majority
):
    members = [
        observe("etcd-1", healthy=False, leader=""),
        *cluster(3, silent=silent)[1:],
    ]
    assert may_be_electing(members) == has_majority
    assert ("force-new-cluster" in str(check_cluster(members))) != has_majority


def test_summary_counts_a_learner_like_the_count_of_healthy_members():
    members = [*cluster(3), observe("etcd-4", votes=False)]
    summary = summarize_health(members)
    assert len(healthy_members(members)) == 4
    assert summary.title == "All 4 members are healthy."
    assert summary.advice.endswith("tolerate 1 failure. etcd-4 does not vote.")


@pytest.mark.parametrize("state", [{"store_is_full": True}, {"metrics": FULL}])
def test_member_that_rejects_writes_is_called_healthy_in_no_count(state):
    members = cluster(3, **state)
    assert len(healthy_members(members)) == 2
    assert check_cluster(members)[0].message == "3 of 3 voting members are available"
