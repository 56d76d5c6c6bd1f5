"""When a removed member stops, and which removal reports it believes."""

import attrs
import pytest
from twisted.logger import capturedLogs, formatEvent

from kvd.errors import Unavailable
from kvd.raft.messages import (
    ConfigChange,
    ConfigChangeKind,
    HardState,
    HeartbeatResponse,
    RequestVote,
)
from kvd.replica.interfaces import AppliedResult
from kvd.replica.node.peers.membership import (
    LEADERLESS_TICKS,
    REPEAT_TICKS,
    REPORTS_BEFORE_LOG,
)
from kvd.store.membership.codec import encode_record
from tests.unit.replica.node.fakes import FakeCluster, FakeMember
from tests.unit.replica.node.node_helpers import put

TICK_SECONDS = 0.1


def remove(cluster: FakeCluster, one: FakeMember):
    return cluster.leader.node.config_changes.propose(
        ConfigChange(ConfigChangeKind.REMOVE, one.member_id)
    )


def report_removal(one: FakeMember, *others: FakeMember, times: int = 1) -> list[str]:
    """Have ``others`` report that ``one`` was removed, and return the log lines."""
    with capturedLogs() as events:
        for _ in range(times):
            for other in others:
                one.node.peer_events.removal_reported(other.member_id, "it is gone")
    return [formatEvent(event) for event in events]


def isolate(cluster: FakeCluster, one: FakeMember) -> None:
    for other in cluster.all():
        if other is not one:
            cluster.network.cut |= {
                (one.member_id, other.member_id),
                (other.member_id, one.member_id),
            }


def test_healthy_member_does_not_stop_when_one_peer_says_it_was_removed():
    # This happens when the third member is started with force-new-cluster.
    cluster = FakeCluster(3).start()
    leader, follower = cluster.leader, cluster.followers[0]
    forced = next(one for one in cluster.followers if one is not follower)
    forced.stop()
    for one in (leader, follower):
        lines = report_removal(one, forced, times=3 * REPORTS_BEFORE_LOG)
        assert one.removed == []
        assert len(lines) == 1
        assert "Two clusters share one ID" in lines[0]
        assert "Either may have the newer data" in lines[0]
    assert isinstance(cluster.result(put(follower, "/a", "1")), AppliedResult)


def test_leaderless_member_stops_only_when_several_peers_say_it_was_removed():
    cluster = FakeCluster(3).start()
    one, *others = cluster.all()
    isolate(cluster, one)
    cluster.run(3.0)
    lines = report_removal(one, others[0], times=2 * REPORTS_BEFORE_LOG)
    assert one.removed == []
    assert len(lines) == 1
    assert "2 of 3 voting members have not confirmed this" in lines[0]
    report_removal(one, others[1])
    assert one.removed == ["it is gone"]


def test_member_of_five_stops_only_when_three_voters_say_it_was_removed():
    cluster = FakeCluster(5).start()
    one, *others = cluster.all()
    isolate(cluster, one)
    for stranger in (8, 9):
        one.node.peer_events.removal_reported(stranger, "it is gone")
    report_removal(one, *others[:2])
    assert one.removed == []
    report_removal(one, others[2])
    assert one.removed == ["it is gone"]


def test_reconnecting_to_a_peer_discards_its_claim_that_this_member_was_removed():
    cluster = FakeCluster(3).start()
    one, *others = cluster.all()
    isolate(cluster, one)
    report_removal(one, others[0])
    cluster.network.cut.clear()
    report_removal(one, others[1])
    assert one.removed == []


def test_new_member_that_knows_no_voters_stops_when_one_peer_says_it_was_removed():
    cluster = FakeCluster(1)
    newcomer = cluster.network.members[2] = FakeMember(cluster, 2).start()
    report_removal(newcomer, cluster[1])
    assert newcomer.removed == ["it is gone"]


def test_joining_member_stops_when_a_majority_reports_its_removal():
    # Its log is still empty, and one peer was started with force-new-cluster.
    cluster = FakeCluster(3).start()
    newcomer = cluster.network.members[4] = FakeMember(cluster, 4)
    newcomer.remotes = cluster.leader.cluster.members()
    newcomer.start()
    isolate(cluster, newcomer)
    report_removal(newcomer, cluster[1], times=3)
    assert newcomer.removed == []
    report_removal(newcomer, cluster[2])
    assert newcomer.removed == ["it is gone"]


@pytest.mark.parametrize(
    "has_member_list", [True, False], ids=["joined", "started again"]
)
def test_joining_member_of_three_stops_only_when_both_peers_say_it_was_removed(
    has_member_list,
):
    # With the joining member there are three voters, so one report is not enough.
    cluster = FakeCluster(2).start()
    newcomer = cluster.network.members[3] = FakeMember(cluster, 3)
    members = cluster.leader.cluster.members()
    if has_member_list:
        newcomer.remotes = (*members, attrs.evolve(members[0], member_id=3))
    newcomer.start()
    isolate(cluster, newcomer)
    newcomer.node.driver.raft.configuration = (
        cluster.leader.node.driver.raft.configuration
    )
    report_removal(newcomer, cluster[1], times=3)
    assert newcomer.removed == []
    report_removal(newcomer, cluster[2])
    assert newcomer.removed == ["it is gone"]


def test_joining_member_counts_learners_as_voters_when_peers_say_it_was_removed():
    # The learners may have been promoted. Without them, one report would be enough.
    cluster = FakeCluster(2).start()
    newcomer = cluster.network.members[3] = FakeMember(cluster, 3)
    members = cluster.leader.cluster.members()
    learners = [attrs.evolve(members[0], member_id=n, learner=True) for n in (3, 4)]
    newcomer.remotes = (*members, *learners)
    newcomer.start()
    isolate(cluster, newcomer)
    report_removal(newcomer, cluster[1], times=3)
    assert newcomer.removed == []
    report_removal(newcomer, cluster[2])
    assert newcomer.removed == ["it is gone"]


def test_joining_member_does_not_stop_when_a_single_peer_says_it_was_removed():
    cluster = FakeCluster(2).start()
    newcomer = cluster.network.members[3] = FakeMember(cluster, 3)
    newcomer.remotes = cluster.leader.cluster.members()
    isolate(cluster, newcomer.start())
    report_removal(newcomer, cluster[1], times=3)
    assert newcomer.removed == []


def test_learner_stops_only_when_both_voters_say_it_was_removed():
    cluster = FakeCluster(2).start()
    record = attrs.evolve(
        cluster.leader.cluster.members()[0],
        member_id=3,
        peer_urls=("http://peer-3:2380",),
        learner=True,
        stays_learner=True,
    )
    change = ConfigChange(ConfigChangeKind.ADD_LEARNER, 3, encode_record(record))
    cluster.result(cluster.leader.node.config_changes.propose(change))
    learner = cluster.network.members[3] = FakeMember(cluster, 3)
    learner.remotes = cluster.leader.cluster.members()
    learner.start()
    cluster.run(1.0)
    assert learner.cluster.member(3).learner
    isolate(cluster, learner)
    report_removal(learner, cluster[1], times=3)
    assert learner.removed == []
    report_removal(learner, cluster[2])
    assert learner.removed == ["it is gone"]


def join(cluster: FakeCluster, member_id: int, *, learner: bool = False) -> FakeMember:
    """Add a member, and start it with the member list of that moment."""
    record = attrs.evolve(
        cluster.leader.cluster.members()[0],
        member_id=member_id,
        peer_urls=(f"http://peer-{member_id}:2380",),
        learner=learner,
        stays_learner=learner,
    )
    kind = ConfigChangeKind.ADD_LEARNER if learner else ConfigChangeKind.ADD_VOTER
    change = ConfigChange(kind, member_id, encode_record(record))
    added = cluster.result(cluster.leader.node.config_changes.propose(change))
    assert isinstance(added, AppliedResult)
    one = cluster.network.members[member_id] = FakeMember(cluster, member_id)
    one.remotes = cluster.leader.cluster.members()
    one.start()
    cluster.run(6.0)
    return one


def test_member_that_has_joined_counts_later_voters_when_peers_say_it_was_removed():
    cluster = FakeCluster(2).start()
    one = join(cluster, 3)
    join(cluster, 4)
    join(cluster, 5)
    isolate(cluster, one)
    report_removal(one, cluster[1], cluster[2], times=3)
    assert one.removed == []
    report_removal(one, cluster[4])
    assert one.removed == ["it is gone"]


def test_learner_that_says_a_voter_was_removed_does_not_count():
    cluster = FakeCluster(3).start()
    learner = join(cluster, 4, learner=True)
    one = cluster[1]
    isolate(cluster, one)
    report_removal(one, learner, cluster[2], times=3)
    assert one.removed == []
    report_removal(one, cluster[3])
    assert one.removed == ["it is gone"]


def test_member_that_has_joined_follows_a_later_change_of_a_peer_url():
    cluster = FakeCluster(2).start()
    one = join(cluster, 3)
    moved = attrs.evolve(one.cluster.member(1), peer_urls=("http://moved:2380",))
    change = ConfigChange(ConfigChangeKind.UPDATE, 1, encode_record(moved))
    cluster.result(cluster.leader.node.config_changes.propose(change))
    cluster.run(1.0)
    assert one.link.peers[1] == moved.peer_urls


def test_joining_member_connects_to_all_members_in_the_list_it_joined_with():
    # Its log ends at a point at which the cluster had one member.
    cluster = FakeCluster(3).start()
    newcomer = cluster.network.members[4] = FakeMember(cluster, 4)
    newcomer.remotes = cluster.leader.cluster.members()
    newcomer.disk.entries = {1: cluster[1].disk.entries[1]}
    newcomer.disk.hard_state = HardState(term=1, commit=1)
    isolate(cluster, newcomer.start())
    newcomer.node.driver.raft.membership.established_index = (
        1  # Former members are no longer dialed.
    )
    cluster.run(1.0)
    assert [item.member_id for item in newcomer.cluster.members()] == [1]
    assert set(newcomer.link.peers) == {1, 2, 3}


LOST = "member 2 has already been bootstrapped"


def test_a_member_that_joined_again_with_an_empty_disk_stops():
    # It joined through peers that did not know its old directory ID. The others reject
    # it.
    newcomer = FakeMember(FakeCluster(1).start(), 2).start()
    newcomer.node.peer_events.data_loss_reported(LOST)
    (error,) = newcomer.fatal
    assert str(error).startswith(
        f"{LOST}, but this member has no data. Check that data-dir"
    )


def test_member_with_a_replaced_disk_stops_when_peers_keep_saying_it_lost_its_data():
    # Only the received entries reveal the directory ID that it published before.
    cluster = FakeCluster(3, directory_id=7).start()
    one = cluster.followers[0]
    one.stop()
    one.settings = {"directory_id": 8}
    isolate(cluster, one)
    one.start()
    one.node.peer_events.data_loss_reported(LOST)
    cluster.run(1.0)
    one.node.peer_events.data_loss_reported(LOST)
    assert one.fatal == []  # The ID that it published may be about to be applied.
    cluster.run(1.0)
    one.node.peer_events.data_loss_reported(LOST)
    assert [str(error).partition(",")[0] for error in one.fatal] == [LOST]


def test_member_with_its_original_data_dir_ignores_a_claim_that_it_lost_its_data():
    cluster = FakeCluster(3, directory_id=7).start()
    cluster[2].node.peer_events.data_loss_reported(LOST)
    assert cluster[2].fatal == []
    assert isinstance(cluster.result(put(cluster[2], "/a", "1")), AppliedResult)


def test_removed_member_rejects_requests_but_runs_until_peers_confirm_its_removal():
    cluster = FakeCluster(3).start()
    victim = cluster.followers[0]
    with capturedLogs() as events:
        assert isinstance(cluster.result(remove(cluster, victim)), AppliedResult)
        cluster.run(1.0)
    (line,) = [
        formatEvent(event)
        for event in events
        if "have a quorum without" in event.get("log_format", "")
    ]
    rest = ", ".join(f"{one.member_id:x}" for one in cluster.all() if one is not victim)
    assert f"it will exit once the remaining members ({rest}) confirm" in line
    assert victim.removed == []
    for requested in (put(victim, "/a", "1"), victim.node.read_index()):
        error = cluster.result(requested)
        assert isinstance(error, Unavailable)
        assert not error.may_take_effect
    report_removal(victim, cluster.leader)
    assert victim.removed == ["it is gone"]


def test_member_responds_to_the_request_that_removes_it_before_it_stops():
    cluster = FakeCluster(3).start()
    victim = cluster.followers[0]
    change = ConfigChange(ConfigChangeKind.REMOVE, victim.member_id)
    result = victim.node.config_changes.propose(change)
    cluster.run(1.0)
    assert not result.called, "the removal is not confirmed yet"
    report_removal(victim, cluster.leader)
    assert isinstance(cluster.result(result), AppliedResult)


def test_member_removal_is_acknowledged_once_the_other_members_have_persisted_it():
    cluster = FakeCluster(3).start()
    victim, slow = cluster.followers
    slow.disk.sync_seconds = 0.4
    result = remove(cluster, victim)
    cluster.run(0.6)
    leader = cluster.leader
    assert leader.node.status().raft.configuration.voters == {
        leader.member_id,
        slow.member_id,
    }
    assert not result.called, "a restarted member would still need its vote"
    assert isinstance(cluster.result(result, seconds=1.0), AppliedResult)


def test_member_removal_is_not_acknowledged_together_with_an_earlier_one():
    cluster = FakeCluster(5).start()
    leader, (one, other, *_) = cluster.leader, cluster.followers
    raft, delayed = leader.node.driver.raft, []

    def delay(message) -> bool:
        """Delay the followers' reports that they have persisted a removal's commit."""
        if isinstance(message, HeartbeatResponse):
            delayed.append(message)
        return isinstance(message, HeartbeatResponse)

    cluster.network.lost = delay
    first = remove(cluster, one)
    cluster.run(2 * TICK_SECONDS)
    reports_of_first = list(delayed)
    second = remove(cluster, other)
    cluster.run_until(lambda: len(raft.configuration.voters) == 3)
    assert not first.called

    for report in reports_of_first:
        leader.node.peer_events.message_received(report)
    assert isinstance(cluster.result(first), AppliedResult)
    assert not second.called, "a restarted member would still need its vote"

    cluster.network.lost = lambda message: False
    assert isinstance(cluster.result(second), AppliedResult)


def test_removed_leader_steps_down_only_once_its_removal_is_durable_on_a_quorum():
    cluster = FakeCluster(3).start()
    leader, followers = cluster.leader, cluster.followers
    for follower in followers:
        follower.disk.sync_seconds = 0.1
    result = remove(cluster, leader)
    cluster.run_until(lambda: leader.node.driver.raft.is_being_removed)
    handed = leader.node.leadership.transfer(leader.node.leadership.best_successor())
    cluster.run(0.1)
    assert not handed.called
    assert cluster.result(handed) is True
    assert isinstance(cluster.result(result), AppliedResult)
    leader.stop()
    cluster.run_until(lambda: any(one.node.is_leader for one in followers), seconds=0.9)


def test_write_at_a_follower_survives_the_removal_of_the_leader():
    cluster = FakeCluster(3).start()
    leader, follower = cluster.leader, cluster.followers[0]
    for one in cluster.followers:
        one.disk.sync_seconds = 0.02
    remove(cluster, leader)
    cluster.run(0.03)
    writes = []
    for number in range(5):
        writes.append(put(follower, f"/{number}", "1"))
        cluster.run(0.02)
    for write in writes:
        assert isinstance(cluster.result(write, seconds=30.0), AppliedResult)


def no_quorum_warnings(cluster: FakeCluster, ticks: int) -> list[str]:
    """Run for ``ticks`` ticks, and return the "no quorum" log lines."""
    with capturedLogs() as events:
        cluster.run(ticks * TICK_SECONDS)
    lines = map(formatEvent, events)
    return [line for line in lines if line.startswith("no quorum")]


@pytest.mark.slow
def test_lost_quorum_is_logged_with_recovery_advice():
    cluster = FakeCluster(3).start()
    _, second, third = cluster.all()
    second.stop()
    third.stop()
    (line,) = no_quorum_warnings(cluster, LEADERLESS_TICKS + 50)
    assert "1 of 3 voting members are reachable, but 2 are needed" in line
    assert "Start m2 at http://peer-2:2380, m3 at http://peer-3:2380." in line
    assert line.endswith(
        "restart the most up-to-date member on its own data directory with "
        "--force-new-cluster (docs/operations/disaster-recovery.rst, Majority failure)"
    )
    assert len(no_quorum_warnings(cluster, REPEAT_TICKS)) == 1
    second.start()
    assert no_quorum_warnings(cluster, 2 * REPEAT_TICKS) == []


def test_new_member_without_a_log_does_not_warn_about_quorum():
    cluster = FakeCluster(1)
    cluster.network.members[2] = FakeMember(cluster, 2).start()
    assert no_quorum_warnings(cluster, 2 * LEADERLESS_TICKS) == []


def test_slow_election_is_not_logged_as_a_lost_quorum():
    cluster = FakeCluster(3).start()
    cluster.network.lost = lambda message: isinstance(message, RequestVote)
    cluster.leader.stop()
    assert no_quorum_warnings(cluster, 2 * LEADERLESS_TICKS) == []


def test_joining_member_prefers_the_fetched_peer_urls_to_those_that_it_replays():
    cluster = FakeCluster(1).start()
    (replayed,) = cluster.leader.cluster.members()
    newcomer = cluster.network.members[2] = FakeMember(cluster, 2)
    newcomer.remotes = (attrs.evolve(replayed, peer_urls=("https://current:2380",)),)
    newcomer.start()
    addition = ConfigChange(ConfigChangeKind.ADD_VOTER, 1, encode_record(replayed))
    assert newcomer.cluster.change(addition).peer_urls == replayed.peer_urls
    newcomer.node._membership.sync_members()
    assert newcomer.link.peers == {1: ("https://current:2380",)}
