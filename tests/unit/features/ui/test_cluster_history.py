"""What the web UI says during and after partitions and restarts."""

from itertools import product

from twisted.internet.defer import succeed

from kvd.features.ui.member_history import (
    MILESTONES_MAX,
    Incident,
    IncidentRecord,
    MemberHistory,
)
from kvd.features.ui.milestones import ATTEMPTS_MAX
from kvd.features.ui.state_history import merge_leaderships
from kvd.health.quorum import RESTORE_QUORUM
from tests.unit.features.ui.metric_helpers import UiCluster
from tests.unit.features.ui.reports import LEADS, report


def settled(count=3, **options):
    """Return a cluster whose start is over, its leader's ID and its followers' IDs."""
    pages = UiCluster(count, **options)
    pages.cluster.run(10)
    followers = [follower.member_id for follower in pages.cluster.followers]
    return pages, pages.cluster.leader.member_id, followers


def partition(pages, side, other_side):
    for one, other in product(side, other_side):
        pages.cluster.network.cut |= {(one, other), (other, one)}
    pages.cluster.run(20)


def heal(pages):
    pages.cluster.network.cut.clear()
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


def test_time_of_an_election_is_unknown_to_a_member_that_started_later():
    (found,) = merge_leaderships({2: report((LEADS, 1, 6, 59, None), began=60)})
    assert not found.is_begin_known


def test_leader_that_sends_no_report_is_asked_only_a_few_times():
    pages, leader, (follower, _) = settled()
    requests = []

    def decline(body):
        requests.append(body)
        return succeed(b"")

    pages.cluster[leader].node.rpcs.register_peer_rpc("page-report", decline)
    pages.stop(follower)
    pages.restart(follower)
    pages.cluster.run(3 * ATTEMPTS_MAX)
    assert len(requests) == ATTEMPTS_MAX


def test_history_keeps_the_earliest_record_of_its_newest_milestones():
    history = MemberHistory(0)
    for term in range(MILESTONES_MAX + 1):
        for time in (10 * term + 1, 10 * term, 10 * term + 2):
            history.record_incident(IncidentRecord(time, Incident.ELECTED, 1, term))
    times = [note.time for note in history.incidents]
    assert times == [10 * term for term in range(1, MILESTONES_MAX + 1)]
