"""Tests for the web UI's ``cluster`` endpoint in healthy and degraded clusters."""

import json
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from kvd.features.ui.cluster_survey import MemberStatusResponse
from kvd.features.ui.overview import (
    ClusterOverview,
    member_address,
    member_display_name,
    member_urls,
)
from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.membership.codec import encode_record
from kvd.store.membership.members import MemberRecord
from tests.unit.features.ui.metric_helpers import UiCluster
from tests.unit.features.ui.reports import NOW, report


def states(result):
    return {row["name"]: row["state"] for row in result["members"]}


def past_states(result, name):
    (history,) = (item for item in result["state_histories"] if item["name"] == name)
    return [item["state"] for item in history["spans"]]


def headline(result):
    return f"{result['health']['state']}: {result['health']['title']}"


def titles(result):
    return [item["title"] for item in result["findings"]]


def texts(result):
    return [item["text"] for item in result["events"]]


def test_every_member_reports_a_healthy_cluster_as_healthy():
    pages = UiCluster()
    leader = pages.cluster.leader.member_id
    pages.syncs[2].observe(0.0034)
    pages.write(30)
    pages.cluster.run(2)
    for member_id in pages.pages:
        result = pages.get_cluster_page(member_id)
        json.dumps(result, allow_nan=False)
        assert headline(result) == ("healthy: All 3 members are healthy.")
        assert result["leader"]["name"] == f"m{leader}"
        assert sorted(states(result).values()) == ["follower", "follower", "leader"]
        assert titles(result) == []
        rows = {int(row["id"], 16): row for row in result["members"]}
        assert rows[2]["fsync_ms"] == 3.4
        assert rows[2]["watches"] == 4 + 3  # v2 and v3
        assert rows[leader]["round_trip_ms"] is None
        (follower,) = {1, 2, 3} - {leader, 2} or {3}
        assert (rows[follower]["round_trip_ms"], rows[follower]["lag"]) == (0.5, 0)
        series = result["series"]
        assert sum(sample or 0 for sample in series["writes"]) * 10 >= 30
        assert series["peaks"]["fsync_ms"]["member"] == "m2"
        assert past_states(result, f"m{leader}")[-1] == "leader"


def test_member_outage_and_recovery_appear_in_state_history_and_events():
    pages = UiCluster()
    gone, one = (item.member_id for item in pages.cluster.followers)
    pages.stop(gone)
    pages.write(50)
    pages.cluster.run(10)
    result = pages.get_cluster_page(one)
    assert headline(result) == f"warning: m{gone} is unreachable."
    assert states(result)[f"m{gone}"] == "unreachable"
    assert past_states(result, f"m{gone}")[-2:] == ["follower", "unreachable"]
    assert titles(result) == [
        "2 of 3 voting members are healthy; another failure would lose the quorum"
    ]
    pages.restart(gone)
    pages.cluster.run(5)
    result = pages.get_cluster_page(gone)
    assert result["health"]["state"] == "healthy"
    assert past_states(result, f"m{gone}")[-3:] == [
        "follower",
        "unreachable",
        "follower",
    ]
    assert f"m{gone} became unreachable." in texts(result)
    assert any(item.startswith(f"m{gone} is reachable again") for item in texts(result))


def test_lost_quorum_is_reported_with_recovery_advice():
    pages = UiCluster()
    leader = pages.cluster.leader.member_id
    other, one = (follower.member_id for follower in pages.cluster.followers)
    before = pages.get_cluster_page(one)
    pages.stop(other)
    pages.stop(leader)
    pages.cluster.run(10)
    result = pages.get_cluster_page(one)
    assert headline(result).startswith(f"critical: m{one} cannot reach m")
    assert result["leader"] is None
    assert 8_000 < result["now"] - result["health"]["since"] <= 10_100
    assert states(result) == {
        f"m{one}": "leaderless",
        f"m{leader}": "unreachable",
        f"m{other}": "unreachable",
    }
    rows = {row["name"]: row for row in result["members"]}
    assert rows[f"m{leader}"]["applied"] == before["members"][0]["applied"]
    assert titles(result) == [
        "0 of 3 voting members are healthy as seen from here; a quorum needs 2",
        f"m{leader} was the last known leader",
    ]
    assert f"m{one} is campaigning but receives no votes." in texts(result)
    assert pages.pages[one].status_summary()["health"]["state"] == "critical"


@pytest.mark.parametrize("observer", ["survivor", "restarted"])
def test_recovery_from_a_lost_quorum_raises_no_alarm(observer):
    pages = UiCluster()
    leader = pages.cluster.leader.member_id
    restarted, survivor = (follower.member_id for follower in pages.cluster.followers)
    pages.stop(restarted)
    pages.stop(leader)
    pages.cluster.run(30)
    pages.restart(restarted)
    seen = []
    for _ in range(40):
        pages.cluster.run(0.2)
        result = pages.get_cluster_page(
            survivor if observer == "survivor" else restarted
        )
        seen.append(headline(result))
        assert "force-new-cluster" not in str(result["findings"])
    assert set(seen) == {
        "warning: A leader election is in progress.",
        f"warning: m{leader} is unreachable.",
    }


def test_leader_that_cannot_dial_its_followers_does_not_report_a_lost_quorum():
    pages = UiCluster()
    leader = pages.cluster.leader
    followers = {it.member_id for it in pages.cluster.followers}
    leader.node._transport.undialable = followers
    pages.cluster.run(10)
    result = pages.get_cluster_page(leader.member_id)
    assert "unreachable" not in states(result).values()
    assert result["health"]["state"] != "critical"


def test_follower_that_reaches_only_the_leader_does_not_report_a_lost_quorum():
    pages = UiCluster(5)
    own, *others = (it.member_id for it in pages.cluster.followers)
    for other in others:
        pages.cluster.network.cut |= {(own, other), (other, own)}
    pages.cluster.run(10)
    health = pages.get_cluster_page(own)["health"]
    assert health["advice"].startswith("Writes still succeed")


def test_single_member_cluster_is_healthy_with_a_size_warning():
    result = UiCluster(1).get_cluster_page(1)
    assert headline(result) == "healthy: The only member is healthy."
    assert titles(result) == [
        "The cluster has 1 voting member and cannot tolerate a failure"
    ]
    assert past_states(result, "m1")[-1] == "leader"


def test_member_that_declines_status_requests_is_shown_with_incomplete_status():
    pages = UiCluster(older={3})
    result = pages.get_cluster_page(1)
    assert result["health"]["state"] == "healthy"
    assert "unreachable" not in past_states(result, "m3")
    assert states(result)["m3"] in {"follower", "leader"}
    assert titles(result) == [
        "m3 returned an incomplete status: it sent no status report"
    ]


def test_hanging_member_delays_the_cluster_page_by_two_seconds_at_most():
    pages = UiCluster()
    hanging, one = (follower.member_id for follower in pages.cluster.followers)
    pages.cluster[hanging].node.rpcs.register_peer_rpc(
        "page-report", lambda _: Deferred()
    )
    started = pages.cluster.clock.seconds()
    assert states(pages.get_cluster_page(one))[f"m{hanging}"] == "unreachable"
    assert pages.cluster.clock.seconds() - started < 2.1
    pages.cluster.run(2)
    started = pages.cluster.clock.seconds()
    assert states(pages.get_cluster_page(one))[f"m{hanging}"] == "unreachable"
    assert pages.cluster.clock.seconds() - started < 0.1


def test_full_disk_appears_in_health_summary_and_events():
    pages = UiCluster(1, disk_reserve_bytes=64_000_000, disk_check_seconds=1)
    pages.cluster[1].disk.free = 61_000_000
    pages.more_metrics[1] = {("kvd_disk_reserve_bytes", ()): 64e6}
    pages.cluster.run(5)
    result = pages.get_cluster_page(1)
    assert result["health"]["title"].startswith(
        "Out of disk space, rejecting writes: 61 MB free, 64 MB needed"
    )
    assert "m1 is rejecting writes: only 61 MB of disk space is free." in texts(result)


def test_peer_timestamps_are_corrected_for_clock_skew():
    pages = UiCluster(ahead_seconds={2: 7200})
    pages.syncs[2].observe(0.5)
    pages.cluster.run(2)
    result = pages.get_cluster_page(1)
    peak = result["series"]["peaks"]["fsync_ms"]
    assert (peak["member"], peak["value"]) == ("m2", 500)
    assert abs(result["now"] - peak["time"]) < 20_000
    assert all(item["time"] <= result["now"] for item in result["events"])


@pytest.mark.parametrize(
    ("minutes", "step"), [(10, 1), (60, 10), (360, 60), (1440, 60), (14400, 60)]
)
def test_wider_time_ranges_use_coarser_metric_samples(minutes, step):
    pages = UiCluster(1)
    end = pages.now_ns() // 1_000_000
    result = pages.get_cluster_page(1, from_=end - minutes * 60_000, to=end)
    times = result["series"]["times"]
    assert times[1] - times[0] == step * 1000
    assert len(times) <= 1440
    assert result["from"] == end - minutes * 60_000


def test_status_summary_polls_peers_only_every_five_seconds():
    pages = UiCluster()
    leader = pages.cluster.leader
    one = pages.cluster.followers[0].member_id
    requested = []
    send_request = pages.cluster[one].link.call_member
    pages.cluster[one].link.call_member = lambda *item: (
        requested.append(item) or send_request(*item)
    )
    page = pages.pages[one]
    for _ in range(12):
        brief = page.status_summary()
        pages.cluster.run(1)
    assert len(requested) == 2 * 2  # two peers, polled twice
    assert brief["leader"] == f"m{leader.member_id}"
    assert (brief["members"], brief["healthy"]) == (3, 3)
    assert brief["health"] == {
        "state": "healthy",
        "title": "All 3 members are healthy.",
        "since": None,
    }


@pytest.mark.source_only("patches compiled code")
def test_stalled_member_is_not_counted_as_healthy(monkeypatch):
    pages = UiCluster()
    stalled, observer = pages.cluster.followers
    is_stalled = property(lambda node: node is stalled.node)
    monkeypatch.setattr(type(stalled.node), "is_stalled", is_stalled)
    assert (
        pages.get_cluster_page(observer.member_id)["health"]["failure_tolerance"] == 0
    )
    assert pages.pages[observer.member_id].status_summary()["healthy"] == 2


def test_unstarted_learner_does_not_count_toward_fault_tolerance():
    pages = UiCluster(2)
    cluster = pages.cluster
    change = ConfigChange(
        ConfigChangeKind.ADD_LEARNER,
        9,
        encode_record(MemberRecord(9, "", ("http://p9:1",), ())),
    )
    cluster.result(cluster.leader.node.config_changes.propose(change))
    result = pages.get_cluster_page(1)
    assert headline(result) == "warning: p9:1 has never been started."
    assert states(result)["p9:1"] == "unstarted"
    assert result["health"]["failure_tolerance"] == 0
    assert titles(result) == [
        "p9:1 was added and has never been started",
        "2 voting members tolerate no more failures than 1",
    ]


def overview(*rows, leader=1, **known):
    """Build a cluster overview from member reports, as seen by the first member."""
    reports = dict(enumerate(rows, 1))
    status = SimpleNamespace(
        leader=leader,
        connected=frozenset(reports),
        raft=SimpleNamespace(member_id=1, commit=900_000, term=7),
    )
    return ClusterOverview(
        status=status,
        records=[
            MemberRecord(item, f"m{item}", (), (f"http://10.0.0.{item}:1",), item == 3)
            for item in reports
        ],
        responses={item: MemberStatusResponse(row) for item, row in reports.items()},
        before={},
        known={},
        now=NOW,
        **known,
    )


def test_member_table_shows_whether_a_member_is_restoring_a_learner_or_lagging():
    lag = {("kvd_follower_lag_entries", (("To", "2"),)): 3.0}
    seen = overview(
        report(state="leader", commit=900_000, applied=900_000, metrics=lag),
        report(applied=899_960, restoring=True),
        report(applied=412_000),
    )
    first, second, third = seen.member_table_rows({})
    assert [item["state"] for item in (first, second, third)] == [
        "leader",
        "starting",
        "learner",
    ]
    assert (first["address"], first["lag"]) == ("10.0.0.1", 0)
    assert second["lag"] == 3  # the leader's lag metric is preferred
    assert third["catching_up"] == {"done": 412_000, "of": 900_000}
    title = seen.health_summary().title
    assert title == "m3 is catching up: 412,000 of 900,000 entries."


def test_disk_space_warning_on_one_member_appears_in_the_health_summary():
    pages = UiCluster()
    full = ("kvd_snapshot_out_of_space", ())
    pages.more_metrics[2] = {full: 1.0}
    result = pages.get_cluster_page(1)
    assert headline(result) == (
        "warning: m2 lacks the disk space for a snapshot, which it may need to catch "
        "up with the leader."
    )
    del pages.more_metrics[2]
    for _ in range(8):
        brief = pages.pages[1].status_summary()
        pages.cluster.run(1)
    assert brief["health"]["state"] == "healthy"


def test_unstarted_member_is_named_by_its_peer_address_or_id():
    new = MemberRecord(0x1F, "", ("http://10.0.0.3:2380",), ())
    assert (member_display_name(new), member_address(new, [new])) == (
        "10.0.0.3:2380",
        "10.0.0.3",
    )
    bare = MemberRecord(0x1F, "", (), ())
    assert (member_display_name(bare), member_address(bare, [bare])) == ("1f", "")


def test_unstarted_member_with_a_malformed_host_can_be_shown():
    new = MemberRecord(0x1F, "", ("http://[a]:1",), ())
    assert (member_display_name(new), member_address(new, [new])) == ("[a]:1", "a")


def test_expiring_certificate_of_a_member_produces_a_health_finding():
    pages = UiCluster()
    labels = (("file", "peer.pem"),)
    pages.more_metrics[3] = {
        ("kvd_certificate_days_left", labels): 12,
        ("kvd_certificate_renewal_due", labels): 1,
    }
    assert titles(pages.get_cluster_page(1)) == ["m3: peer.pem expires in 12 days"]


def test_live_summary_includes_problems_from_this_members_last_full_report():
    pages = UiCluster()
    pages.more_metrics[1] = {("kvd_snapshot_out_of_space", ()): 1.0}
    pages.get_cluster_page(1)
    title = pages.pages[1].status_summary()["health"]["title"]
    assert title.startswith("m1 lacks the disk space")


@pytest.mark.parametrize(
    ("advertised", "others", "linked", "address"),
    [
        ("127.0.0.1:1 a:1", "localhost:1 b:1", "a:1", "a"),
        ("127.0.0.1:1 a:1", "b:1", "a:1 127.0.0.1:1", "a"),
        ("127.0.0.1:1", "127.0.0.2:1", "127.0.0.1:1", "peer"),
        ("balancer:1", "balancer:1", "", "peer"),
    ],
)
def test_member_is_shown_with_the_urls_that_lead_only_to_it(
    advertised, others, linked, address
):
    def urls(text):
        return tuple(f"http://{host}" for host in text.split())

    record = MemberRecord(1, "a", urls("peer:2"), urls(advertised))
    records = [record, MemberRecord(2, "b", (), urls(others))]
    assert tuple(member_urls(record, records)) == urls(linked)
    assert member_address(record, records) == address
