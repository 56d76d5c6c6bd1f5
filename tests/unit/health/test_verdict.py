"""Tests for the findings about limits, readiness, trends, lag and one-way links."""

import pytest

from kvd.health.findings import Level
from kvd.health.health import check_cluster, summarize_health
from tests.unit.cli.kvctl.observations import (
    healthy_observation,
    make_member,
    unreachable_observation,
)


def cluster(leader_metrics=None, *others):
    leader = healthy_observation("m1", state="leader", metrics=leader_metrics)
    return [leader, *(others or map(healthy_observation, ("m2", "m3")))]


def complaints(observations):
    found = check_cluster(observations)
    return [f"{it.message} -> {it.advice}" for it in found if it.level is not Level.OK]


def increase(counter, minutes, peer=""):
    return f"kvd_recent_increase{{counter={counter},minutes={minutes},To={peer}}}"


def dials(name, **peers):
    series = "etcd_network_active_peers{{Local=a{},Remote=a{}}}"
    return {series.format(name, peer): value for peer, value in peers.items()}


def lag(seconds, entries=700):
    return {
        "kvd_follower_lag_entries{To=am3}": entries,
        "kvd_follower_lag_seconds{To=am3}": seconds,
    }


SNAPSHOT = lag(0) | {"kvd_follower_receiving_snapshot{To=am3}": 1}


@pytest.mark.parametrize(
    "metrics",
    [
        {"kvd_quota_live_bytes": 80, "etcd_server_quota_backend_bytes": 100},
        {"kvd_quota_live_bytes": 80, "etcd_server_quota_backend_bytes": -1},
        {"kvd_limit_used{option=a}": 0, "kvd_limit{option=a}": 0},
        {"kvd_limit_reached_age_seconds{limit=a}": 900},
        {"kvd_ready{check=memory}": 1, "kvd_cluster_size": 3},
        {"kvd_storage_job_seconds": 1},
        {
            "kvd_certificate_days_left{file=a}": 7,
            "kvd_certificate_renewal_due{file=a}": 0,
        },
        {increase("leader-changes", 15): 3},
        {increase("peer-disconnections", 30, "am2"): 4},
        {increase("failed-proposals", minutes): 50 for minutes in (2, 4, 6)},
        {increase("contended-seconds", 10): 300, increase("throttled", 10): 600},
        lag(5),
        lag(60, entries=0),
    ],
    ids=str,
)
def test_cluster_is_healthy_just_below_each_threshold(metrics):
    assert complaints(cluster(metrics)) == []
    summary = summarize_health(cluster(metrics))
    assert (summary.level, summary.failure_tolerance) == (Level.OK, 1)


@pytest.mark.parametrize(
    ("count", "limit", "levels"),
    [(8, 10, []), (9, 10, [Level.WARNING]), (10, 10, [Level.PROBLEM]), (10, -1, [])],
)
def test_leases_are_reported_before_their_limit(count, limit, levels):
    found = check_cluster(cluster({"kvd_leases": count, "kvd_leases_max": limit}))
    assert [it.level for it in found if it.about == "space"] == levels


def test_full_store_is_an_outage_with_one_finding_that_leads_to_du_and_top():
    metrics = {"kvd_quota_live_bytes": 99, "etcd_server_quota_backend_bytes": 100}
    seen = [
        healthy_observation(name, store_is_full=True, metrics=metrics)
        for name in ("m1", "m2", "m3")
    ]
    (complaint,) = complaints(seen)
    assert "kvctl du" in complaint
    assert "kvctl top --sort written" in complaint
    assert summarize_health(seen).level is Level.PROBLEM


@pytest.mark.parametrize("metrics", [lag(5.1), SNAPSHOT], ids=["log", "snapshot"])
def test_member_that_is_catching_up_adds_no_failure_tolerance(metrics):
    summary = summarize_health(cluster(metrics))
    assert (summary.level, summary.failure_tolerance) == (Level.WARNING, 0)
    assert summary.title.startswith("m3 is catching up")
    assert "another failure would lose the quorum" in complaints(cluster(metrics))[0]


def test_writes_are_not_promised_if_the_quorum_needs_a_member_that_is_catching_up():
    seen = cluster(lag(9), unreachable_observation("m2"), healthy_observation("m3"))
    summary = summarize_health(seen)
    assert summary.level is Level.PROBLEM
    assert summary.advice.startswith("Writes are delayed or fail")


def test_starting_member_that_receives_a_snapshot_is_not_to_be_restarted():
    seen = cluster(SNAPSHOT, healthy_observation("m2"), unreachable_observation("m3"))
    assert summarize_health(seen).title == "m3 is catching up from a snapshot."
    assert "restart the missing" not in str(complaints(seen))


@pytest.mark.parametrize("from_m2", [0, 1], ids=["closed to all", "closed to one"])
def test_one_way_link_is_a_warning_that_names_the_port(from_m2):
    seen = cluster(
        dials("m1", m2=1, m3=0),
        healthy_observation("m2", metrics=dials("m2", m1=1, m3=from_m2)),
        healthy_observation("m3", metrics=dials("m3", m1=1, m2=1)),
    )
    (complaint,) = complaints(seen)
    assert "peer port of m3 (http://10.0.0.1:2)" in complaint
    summary = summarize_health(seen)
    assert (summary.level, summary.failure_tolerance) == (Level.WARNING, 1)


def test_member_with_a_bad_network_is_blamed_instead_of_the_peers_that_it_loses():
    def loses(*names):
        return {increase("peer-disconnections", 30, f"a{it}"): 9 for it in names}

    seen = cluster(
        loses("m3"),
        healthy_observation("m2", metrics=loses("m3")),
        healthy_observation("m3", metrics=loses("m1", "m2")),
    )
    (complaint,) = complaints(seen)
    assert complaint.startswith("m3 is flapping: m1 and m2 lost the connection")


@pytest.mark.parametrize("is_read_replica", [False, True])
def test_learner_is_to_be_promoted_unless_it_is_a_read_replica(is_read_replica):
    learner = healthy_observation(
        member=make_member("m3", learner=True),
        metrics={"kvd_ready{check=non_learner}": is_read_replica},
    )
    advice = str(complaints(cluster(None, healthy_observation("m2"), learner)))
    assert ("member promote am3" in advice) is not is_read_replica
    assert ("add or remove a member" in advice) is is_read_replica


def test_corrupt_alarm_is_named_and_no_member_is_to_be_started_or_forced():
    metrics = {"kvd_alarm{type=CORRUPT}": 1}
    seen = [
        healthy_observation(name, healthy=False, metrics=metrics)
        for name in ("m1", "m2", "m3")
    ]
    summary = summarize_health(seen)
    assert (summary.level, "CORRUPT" in summary.title) == (Level.PROBLEM, True)
    assert "force-new-cluster" not in str(complaints(seen))


def test_readiness_check_of_a_later_release_is_reported_too():
    summary = summarize_health(cluster({"kvd_ready{check=novel}": 0}))
    assert summary.title == "m1 is not ready: the check novel fails."


def test_member_that_runs_but_is_cut_off_is_not_to_be_restarted():
    cut_off = healthy_observation("m3", healthy=False)
    assert "restart" not in str(
        complaints(cluster({}, healthy_observation("m2"), cut_off))
    )


def test_peer_connections_are_not_blamed_before_a_member_has_caught_up():
    checks = {"kvd_ready{check=published}": 0, "kvd_ready{check=peers}": 0}
    (complaint,) = complaints(cluster(checks))
    assert "has not caught up" in complaint


@pytest.mark.parametrize(("seconds", "tolerance"), [(0, 2), (9, 0)])
def test_lagging_voter_does_not_make_up_for_cut_links(seconds, tolerance):
    """m4 and m5 reach only the leader, so without it they need m3."""
    cuts = {"m2": ("m4", "m5"), "m3": (), "m4": ("m2", "m5"), "m5": ("m2", "m4")}
    others = (
        healthy_observation(name, metrics=dials(name, **dict.fromkeys(peers, 0)))
        for name, peers in cuts.items()
    )
    summary = summarize_health(cluster(lag(seconds), *others))
    assert summary.failure_tolerance == tolerance
