"""What the web UI says during and after partitions and restarts."""

import pytest

from kvd.features.ui.timeline import Incident
from kvd.health.quorum import RESTORE_QUORUM
from kvd.store.mvcc.alarms import NO_SPACE
from kvd.store.protobuf.messages import AlarmRequest, Request
from tests.unit.features.ui.metric_helpers import UiCluster


def settled(count=3, **options):
    """Return a cluster whose start is over, its leader's ID and its followers' IDs."""
    pages = UiCluster(count, **options)
    pages.cluster.run(10)
    followers = [follower.member_id for follower in pages.cluster.followers]
    return pages, pages.cluster.leader.member_id, followers


def partition(pages, side, other_side):
    pages.cut(side, other_side)
    pages.cluster.run(20)


def heal(pages):
    pages.heal()
    pages.cluster.run(10)


def events(pages, member_id, part):
    found = pages.get_cluster_page(member_id)["events"]
    return [event for event in reversed(found) if part in event["text"]]


def texts(pages, member_id, part):
    return [event["text"] for event in events(pages, member_id, part)]


def test_member_that_is_cut_off_blames_the_network_first_and_offers_the_others():
    pages, leader, (alone, other) = settled()
    partition(pages, [alone], [leader, other])
    result = pages.get_cluster_page(alone)
    names = [f"m{member_id}" for member_id in sorted([leader, other])]
    assert result["health"]["title"] == (
        f"m{alone} cannot reach {' and '.join(names)}, so it has no quorum."
    )
    advice = result["findings"][0]["text"]
    assert advice.lower() == RESTORE_QUORUM.lower()
    assert advice.index("network") < advice.index("--force-new-cluster")
    peers = pages.pages[alone].status_summary()["peers"]
    assert [peer["name"] for peer in peers] == names


def test_member_that_is_cut_off_from_the_leader_alone_claims_no_outage():
    pages, leader, (alone, _) = settled()
    partition(pages, [alone], [leader])
    title = pages.get_cluster_page(alone)["health"]["title"]
    assert title == f"m{alone} cannot reach the leader, m{leader}."


def test_every_member_lists_the_outage_of_one_that_was_cut_off():
    pages, leader, (alone, other) = settled()
    partition(pages, [alone], [leader, other])
    heal(pages)
    for member_id in pages.pages:
        assert texts(pages, member_id, "reach") == [
            f"m{alone} became unreachable.",
            f"m{alone} is reachable again.",
        ]


def test_partition_that_isolates_no_single_member_is_listed_by_its_links():
    pages, leader, followers = settled()
    partition(pages, followers[:1], followers[1:])
    heal(pages)
    pair = "m{} and m{}".format(*sorted(followers))
    assert texts(pages, leader, "reach") == [
        f"{pair} could not reach each other.",
        f"{pair} reached each other again.",
    ]


def test_election_keeps_its_time_through_a_rolling_restart():
    pages, leader, followers = settled()
    (election,) = events(pages, leader, "leader in term")
    for member_id in (*followers, leader):
        pages.cluster.run(20)
        pages.stop(member_id)
        pages.restart(member_id)
    pages.cluster.run(10)
    assert events(pages, leader, "leader in term")[0] == election


def states(pages, member_id, of):
    rows = pages.get_cluster_page(member_id, last=3_600_000)["state_histories"]
    return [
        it["state"] for row in rows if row["name"] == f"m{of}" for it in row["spans"]
    ]


def test_time_without_a_quorum_has_no_record_and_no_outage():
    pages, leader, followers = settled()
    pages.cut(followers[:1], followers[1:])
    partition(pages, [leader], followers)
    assert states(pages, leader, of=followers[0])[-2:] == ["follower", "no record"]
    heal(pages)
    for member_id in pages.pages:
        assert texts(pages, member_id, "reach") == []


def test_leader_that_is_cut_off_records_nothing_while_it_believes_that_it_leads():
    pages, leader, followers = settled()
    pages.cluster[leader].node._ticks.stop()  # Only a tick makes it step down.
    partition(pages, [leader], followers)
    assert pages.cluster[leader].node.is_leader
    assert texts(pages, leader, "reach") == []
    assert states(pages, leader, of=followers[0])[-2:] == ["follower", "no record"]


@pytest.mark.slow
def test_cut_link_stays_cut_through_a_change_of_leader():
    pages, leader, followers = settled(5)
    partition(pages, followers[:1], followers[1:2])
    transfer = pages.cluster[leader].node.leadership.transfer(followers[2])
    pages.cluster.result(transfer)
    pages.cluster.run(10)
    assert pages.cluster.leader.member_id == followers[2]
    assert len(texts(pages, leader, "reach")) == 1


def test_event_survives_a_leader_that_stops_as_soon_as_it_shows_it():
    pages, leader, (absent, other) = settled()
    pages.stop(absent)
    pages.cluster.run_until(lambda: texts(pages, leader, "unreachable"))
    pages.cluster.run(0.01)
    pages.stop(leader)
    pages.restart(absent)
    pages.cluster.run(10)
    assert f"m{absent} became unreachable." in texts(pages, other, "unreachable")


def test_followers_keep_the_timeline_while_the_leader_has_none():
    """The leader's web UI is off, or it runs a release without a timeline."""
    leader = UiCluster().cluster.leader.member_id
    pages, same_leader, (witness, other) = settled(older={leader})
    assert same_leader == leader
    for absent, present in (other, witness), (witness, other):
        pages.stop(absent)
        pages.cluster.run(10)
        pages.restart(absent)
        pages.cluster.run(10)
        assert texts(pages, absent, "reach") == texts(pages, present, "reach")
    assert texts(pages, witness, "reach") == [
        f"m{member_id} {change}."
        for member_id in (other, witness)
        for change in ("became unreachable", "is reachable again")
    ]
    assert states(pages, witness, of=leader)[-1] == "leader"


def test_member_that_starts_without_a_quorum_copies_the_timeline():
    pages, leader, (restarted, *stopped, survivor) = settled(5)
    for member_id in (leader, restarted, *stopped):
        pages.stop(member_id)
    pages.restart(restarted)
    pages.cluster.run(5)
    assert texts(pages, restarted, "became leader")
    assert events(pages, restarted, "leader") == events(pages, survivor, "leader")


@pytest.mark.parametrize("step_seconds", [-3600, 3600])
def test_step_of_the_leaders_clock_changes_no_other_members_past(step_seconds):
    pages, leader, (absent, other) = settled()
    before = events(pages, other, "")
    pages.ahead_seconds[leader] = step_seconds
    pages.stop(absent)
    pages.cluster.run(10)
    assert events(pages, other, "")[:-1] == before
    for member_id in (leader, other):
        (outage,) = events(pages, member_id, "unreachable")
        assert 8000 < pages.now_ns(member_id) // 1_000_000 - outage["time"] <= 10_000


def test_reaching_the_quota_is_an_event_and_does_not_hide_the_failure_tolerance():
    pages, leader, (follower, _) = settled()

    def change_alarm(action):
        alarm = AlarmRequest(action=action, memberID=leader, alarm=NO_SPACE)
        body = Request(alarm=alarm).SerializeToString()
        for web_ui in pages.web_uis.values():
            web_ui.member.v3.apply(index=1, time_ns=0, body=body)
        pages.cluster.run(3)

    change_alarm(AlarmRequest.ACTIVATE)
    health = pages.get_cluster_page(follower)["health"]
    assert "quota-backend-bytes" in health["title"]
    assert health["advice"].startswith("The cluster can tolerate 1 failure. ")
    assert pages.pages[follower].status_summary()["is_full"]
    change_alarm(AlarmRequest.DEACTIVATE)
    assert texts(pages, follower, "quota") == [
        "The store reached its quota, and began to reject writes that add data.",
        "The store is below its quota again.",
    ]


def test_recent_range_has_every_event_and_starts_at_the_oldest_record():
    pages, leader, (follower, _) = settled()
    for _ in range(60):
        pages.web_uis[follower].timeline.note(Incident.CAUGHT_UP)
        pages.cluster.run(1)
    pages.stop(follower)
    pages.cluster.run(3)
    page = pages.get_cluster_page(leader, last=86_400_000)
    assert page["events"] == pages.get_cluster_page(leader, from_=1)["events"]
    assert len(texts(pages, leader, "caught up")) >= 59
    assert page["from"] == page["events"][-1]["time"]


def test_status_tells_an_open_page_when_there_is_a_new_event():
    pages, _, (shown, absent) = settled()
    before = pages.pages[shown].status_summary()["timeline"]
    pages.cluster.run(5)
    assert pages.pages[shown].status_summary()["timeline"] == before
    pages.stop(absent)
    pages.cluster.run(3)
    assert pages.pages[shown].status_summary()["timeline"] != before
