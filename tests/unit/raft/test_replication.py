"""Log replication: raft paper 5.3, 5.4, 7 and thesis 10.2."""

import pytest

from kvd.errors import InvariantViolated
from kvd.raft import invariants
from kvd.raft.core import Raft
from kvd.raft.log import ENTRY_OVERHEAD_BYTES
from kvd.raft.messages import (
    ENTRIES_MAX,
    AppendEntries,
    AppendReceipt,
    AppendResponse,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    LeadershipTransferRequest,
    PersistRequest,
    Propose,
    RaftRole,
    RequestVote,
    SnapshotMeta,
)
from kvd.raft.progress import ProgressState
from tests.support.raft_log import entries_of

from .network import (
    Disk,
    Network,
    ack,
    configuration,
    log_of,
    make_follower,
    make_leader,
    normal_entry,
    start_lone_member,
    take_sent,
    terms_of,
)


def append(prev, *entries, term=None, commit=0, sender=2):
    """Build an AppendEntries for member 1 from (index, term) and the entries' terms."""
    new = tuple(normal_entry(i, t, b"new") for i, t in enumerate(entries, prev[0] + 1))
    term = term or max([prev[1], *entries])
    return AppendEntries(1, sender, term, prev[0], prev[1], new, commit)


def progress_of(member, other):
    return member.state.progress[other]


# -- what is committed -----------------------------------------------------------------


def test_old_term_entry_is_not_committed_by_counting_replicas():
    # Raft paper 5.4.2 and figure 8.
    # (c): S1 leads in term 4 and has copied its entry of term 2 to a majority.
    member = start_lone_member((1, 2), term=3, voters=(1, 2, 3, 4, 5))
    term = make_leader(member)
    ack(member, 2, 3, index=2)
    assert member.raft.commit < 2, "committed by counting, may still be overwritten"
    # (e): an entry of its own term on a majority commits both.
    ack(member, 2, index=3)
    assert member.raft.commit == 0
    ack(member, 3, index=3)
    assert member.raft.commit == 3
    assert terms_of(member) == [1, 2, term]


def test_appended_entries_are_fsynced_before_they_are_acknowledged():
    # Raft paper figure 2
    member = start_lone_member()
    member.saves_at_once = False
    member.step(append((0, 0), 1, 1))
    assert take_sent(member) == []
    assert len(member.saving.entries) == 2
    member.step(append((2, 1), 1))
    assert take_sent(member) == [], "acknowledged before the entries were saved"
    member.saved()
    assert [a.index for a in take_sent(member)] == [2]
    member.saved()
    assert [a.index for a in take_sent(member)] == [3]
    assert [e.index for e in member.disk.entries] == [1, 2, 3]


def test_leader_counts_itself_toward_commit_only_once_its_entries_are_durable():
    # Raft thesis 10.2.1
    member = start_lone_member()
    make_leader(member)
    member.saves_at_once = False
    ack(member, 2)
    at = member.raft.commit
    member.propose(b"x")
    assert take_sent(member, AppendEntries), "sent during the leader's own WAL write"
    ack(member, 2)
    assert member.raft.commit == at
    member.saved()
    assert member.raft.commit == at + 1
    member.propose(b"y")
    ack(member, 2, 3)
    assert member.raft.commit == at + 2, "a majority without the leader is enough"
    assert member.applied[-1][0] == at + 2, "applying does not wait for the local disk"
    assert member.log.stable == at + 1


def test_entries_overwritten_during_their_disk_write_are_not_counted_as_durable():
    # etcd/raft: TestLeaderMsgAppSelfAckAfterTermChange
    member = start_lone_member(pre_vote=False)
    make_leader(member)
    ack(member, 2)
    member.saves_at_once = False
    member.propose(b"x", b"y")
    old = member.saving
    assert [e.index for e in old.entries] == [2, 3]
    # Another leader replaces entries 2 and 3 while they are being written.
    term = member.raft.term + 1
    member.step(append((1, term - 1), term, term=term, commit=1))
    assert member.log.last == 2
    # The earlier write completes, but does not cover the replacement.
    member.saved()
    assert member.log.stable == 1, "the new entry counted as durable"
    member.saved()
    assert member.log.stable == 2


def test_commit_index_never_decreases():
    member = start_lone_member((1, 1, 1), commit=2)
    member.step(Heartbeat(1, 2, 1, 3, 1))
    assert member.raft.commit == 3
    member.step(Heartbeat(1, 2, 1, 1, 2))
    member.step(append((3, 1), commit=1))
    assert member.raft.commit == 3
    # A new leader with a lower commit index.
    member.step(Heartbeat(1, 3, 2, 0, 1))
    member.step(append((3, 1), 2, term=2, commit=0, sender=3))
    assert member.raft.commit == 3
    term = make_leader(member)
    ack(member, 2, 3, index=1)
    assert (member.raft.term, member.raft.commit) == (term, 3)


def test_match_index_never_decreases():
    member = start_lone_member((1, 1, 1))
    make_leader(member)
    ack(member, 2, index=4)
    for late in (1, 3, 0, 4, 2):
        ack(member, 2, index=late)
        assert progress_of(member, 2).match == 4
    member.step(AppendResponse(1, 2, member.raft.term, 1, True, 0, 0))
    assert progress_of(member, 2).match == 4
    assert progress_of(member, 2).next == 5


def test_ack_beyond_the_leaders_log_is_ignored():
    member = start_lone_member((1, 1))
    make_leader(member)
    ack(member, 2, index=50)
    assert progress_of(member, 2).match == 0
    assert member.has_notice("invalid_append_response")


def test_stale_append_does_not_truncate_matching_log_entries():  # Raft paper 5.3
    member = start_lone_member((1, 1, 1, 1))
    make_follower(member, 2, term=1)
    before = entries_of(member.log)
    member.step(append((1, 1), 1))
    assert entries_of(member.log) == before
    assert take_sent(member)[-1].index == 2
    member.step(append((0, 0), 1, 1))
    assert entries_of(member.log) == before


# raft paper figure 2, rules 3 and 4
def test_log_is_truncated_exactly_at_the_first_conflict():
    member = start_lone_member((1, 1, 2, 2), commit=1)
    member.step(append((1, 1), 1, 3, term=3))
    assert terms_of(member) == [1, 1, 3]
    assert [e.term for e in member.disk.entries] == [1, 1, 3]


def test_committed_entries_are_never_truncated():
    member = start_lone_member((1, 1, 2), commit=3)
    member.step(append((1, 1), 3, term=3))
    assert terms_of(member) == [1, 1, 2], "committed entries are kept"
    assert take_sent(member, AppendResponse)[-1].index == 3
    for index, why in ((2, "committed"), (3, "committed")):
        with pytest.raises(InvariantViolated, match=why):
            invariants.check_truncation(member.state, index)
    make_leader(member)
    with pytest.raises(InvariantViolated, match="own Raft log"):
        invariants.check_truncation(member.state, 4)


def test_follower_commits_only_entries_known_to_match_the_leaders_log():
    # Raft paper figure 2
    member = start_lone_member((1, 1, 1, 1))
    member.step(append((1, 1), 1, commit=4))
    assert member.raft.commit == 2, "entries 3 and 4 were not verified"
    member.step(append((2, 1), commit=4))
    assert member.raft.commit == 2
    member.step(append((4, 1), commit=3))
    assert member.raft.commit == 3


def test_heartbeat_commit_index_is_capped_at_the_match_index():
    member = start_lone_member((1, 1, 1))
    make_leader(member)
    ack(member, 2, index=4)
    ack(member, 3, index=1)
    take_sent(member)
    member.tick()
    notified = {m.to: m.commit for m in take_sent(member, Heartbeat)}
    assert notified == {2: 4, 3: 1}


def test_follower_that_lost_acknowledged_entries_stops():
    member = start_lone_member((1,))
    with pytest.raises(InvariantViolated, match="lost"):
        member.raft.step(Heartbeat(1, 2, 1, 5, 1))


def test_commit_index_is_persisted_only_when_the_next_entry_is_saved():
    member = start_lone_member((1,))
    member.step(append((1, 1), 1))
    persists = member.persists
    member.step(Heartbeat(1, 2, 1, 2, 1))
    assert member.raft.commit == 2
    assert member.persists == persists, "an fsync for only a commit index"
    member.step(append((2, 1), 1, commit=2))
    assert member.disk.hard_state == HardState(1, 0, 2)


def test_commit_index_is_relearned_after_a_restart():
    network = Network([1, 2, 3])
    network.elect(1).propose(b"x")
    network.settle()
    for member in network:
        network.restart(member.id)
    network.until_leader()
    network.tick(count=3)
    for member in network:
        assert member.applied[-1] == network[1].applied[-1]
        assert (5, 2, b"x") in member.applied
    network.check()


# -- finding the common prefix ---------------------------------------------------------

LEADER = (1, 1, 1, 4, 4, 5, 5, 6, 6, 6)
FIGURE_7 = {  # raft paper figure 7
    "a": (1, 1, 1, 4, 4, 5, 5, 6, 6),
    "b": (1, 1, 1, 4),
    "c": (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6),
    "d": (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7),
    "e": (1, 1, 1, 4, 4, 4, 4),
    "f": (1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3),
}


@pytest.mark.parametrize("follower", FIGURE_7)
def test_append_rejection_carries_the_conflicting_term(follower):  # Raft paper 5.3
    everyone = configuration(1, 2, 3)
    empty = SnapshotMeta(0, 0, everyone)
    disks = {
        1: Disk(HardState(7), empty, log_of(LEADER)),
        2: Disk(HardState(7), empty, log_of(FIGURE_7[follower])),
        3: Disk(HardState(7), empty, log_of(LEADER)),
    }
    network = Network(disks=disks)
    network.elect(3 if follower == "d" else 1)
    leader = network.leader()
    network.tick(count=3)
    network.settle()
    assert terms_of(network[2]) == terms_of(leader)
    rejections = [
        m
        for m in network.sent
        if isinstance(m, AppendResponse) and m.sender == 2 and m.rejected and m.index
    ]
    assert len(rejections) <= 2, "more round trips than conflicting terms"
    network.check()


def test_leader_skips_a_long_conflicting_log_suffix_in_a_few_round_trips():
    # Both the follower and the leader skip whole terms.
    ours = [1] * 10 + [3] * 200 + [6] * 200
    theirs = [1] * 10 + [2] * 300 + [4] * 200
    everyone = SnapshotMeta(0, 0, configuration(1, 2, 3))
    network = Network(
        disks={
            1: Disk(HardState(6), everyone, log_of(ours)),
            2: Disk(HardState(6), everyone, log_of(theirs)),
            3: Disk(HardState(6), everyone, log_of(ours)),
        }
    )
    network.elect(1)
    network.tick(count=2)
    assert terms_of(network[2]) == terms_of(network[1])
    rejections = [
        m for m in network.sent if isinstance(m, AppendResponse) and m.rejected
    ]
    assert len(rejections) <= 4


# -- flow control ----------------------------------------------------------------------


def make_replicating_leader(**config):
    """Return a leader whose two followers are fully caught up."""
    member = start_lone_member(**config)
    make_leader(member)
    ack(member, 2, 3)
    member.propose(b"first")
    ack(member, 2, 3)
    take_sent(member)
    return member


def appends_to(member, other):
    return [m for m in take_sent(member, AppendEntries) if m.to == other]


def test_entries_are_pipelined_without_waiting_for_responses():  # thesis 10.2.2
    member = make_replicating_leader()
    prevs = []
    for _ in range(5):
        member.propose(b"x")
        prevs += [(m.prev_index, len(m.entries)) for m in appends_to(member, 2)]
    assert prevs == [(2, 1), (3, 1), (4, 1), (5, 1), (6, 1)]


def test_proposals_in_one_ready_batch_share_one_append_message():
    member = make_replicating_leader()
    for _ in range(5):
        member.raft.propose([b"x"])
    member.process_ready()
    (message,) = appends_to(member, 2)
    assert len(message.entries) == 5


def test_appends_to_several_followers_share_one_in_memory_copy_of_the_entries():
    member = make_replicating_leader()
    member.raft.propose([b"x", b"y"])
    ready = member.raft.ready()
    one, other = (m.entries for m in ready.messages if isinstance(m, AppendEntries))
    assert one is other
    assert ready.persist.entries is one


def test_inflight_appends_are_limited_and_replication_recovers_if_all_are_lost():
    member = make_replicating_leader(inflight_messages_max=3)
    for _ in range(10):
        member.propose(b"x")
    assert len(appends_to(member, 2)) == 3, "the window is not bounded"
    # All appends are lost without an unreachable report. The next heartbeat response
    # triggers an empty append, which the follower rejects, and probing starts.
    last = member.log.last
    for tick in range(2):
        member.tick()
        take_sent(member)
        member.step(HeartbeatResponse(1, 2, member.raft.term, tick + 2))
    (rpc_request,) = appends_to(member, 2)
    assert rpc_request.entries == ()
    assert rpc_request.prev_index == 5
    member.step(AppendResponse(1, 2, member.raft.term, 5, True, 2, 2))
    assert progress_of(member, 2).state is ProgressState.PROBE
    (probe,) = appends_to(member, 2)
    assert probe.prev_index == 2
    member.propose(b"y")
    assert appends_to(member, 2) == [], "one probe at a time"
    ack(member, 2, index=probe.prev_index + len(probe.entries))
    assert progress_of(member, 2).state is ProgressState.REPLICATE
    assert [m.entries[-1].index for m in appends_to(member, 2)] == [last + 1]


def test_inflight_window_is_limited_in_bytes():
    member = make_replicating_leader(inflight_bytes_max=250, append_bytes_max=100)
    for _ in range(10):
        member.propose(b"x" * 76)
    assert len(appends_to(member, 2)) == 3
    ack(member, 2, index=3)
    assert len(appends_to(member, 2)) == 1


def test_append_respects_the_byte_limit_but_carries_at_least_one_entry():
    member = make_replicating_leader(append_bytes_max=2 * (10 + ENTRY_OVERHEAD_BYTES))
    member.raft.propose([b"x" * 10] * 5 + [b"x" * 500])
    member.process_ready()
    assert [len(m.entries) for m in appends_to(member, 2)] == [2, 2, 1, 1]


def test_append_respects_the_entry_count_limit():
    member = make_replicating_leader()
    member.raft.propose([b""] * (ENTRIES_MAX + 1))
    member.process_ready()
    assert [len(m.entries) for m in appends_to(member, 2)] == [ENTRIES_MAX, 1]


def test_lost_append_in_the_probe_state_is_resent_after_a_heartbeat_response():
    # etcd/raft testdata: heartbeat_resp_recovers_from_probing.txt
    member = start_lone_member((1, 1))
    make_leader(member)
    assert progress_of(member, 2).paused
    member.tick(2)
    take_sent(member)
    member.step(HeartbeatResponse(1, 2, member.raft.term, 1))
    assert len(appends_to(member, 2)) == 1


def test_replication_to_an_unreachable_follower_resumes_on_its_heartbeat_response():
    member = make_replicating_leader()
    member.raft.report_unreachable(2)
    member.raft.report_unreachable(99)
    member.propose(b"x")
    assert appends_to(member, 2) == [], "resent to an unreachable follower"
    member.tick()
    take_sent(member)
    member.step(HeartbeatResponse(1, 2, member.raft.term, 2))
    (probe,) = appends_to(member, 2)
    assert probe.prev_index == 2


def test_heartbeats_sent_to_confirm_reads_do_not_trigger_extra_probe_appends():
    member = make_replicating_leader()
    member.propose(b"x")
    member.tick(2)
    take_sent(member)
    for number in range(2, 12):
        member.step(HeartbeatResponse(1, 2, member.raft.term, number))
    assert len(appends_to(member, 2)) == 1


def test_lost_final_append_is_resent_without_new_proposals():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.lose = lambda m: isinstance(m, AppendEntries) and m.to == 3
    leader.propose(b"x")
    network.settle()
    network.heal()
    network.tick(count=4)
    assert network[3].applied == leader.applied


def test_stale_append_rejection_is_ignored():
    member = make_replicating_leader()
    before = progress_of(member, 2).next
    member.step(AppendResponse(1, 2, member.raft.term, 1, True, 0, 0))
    assert progress_of(member, 2).state is ProgressState.REPLICATE
    assert progress_of(member, 2).next == before
    member = start_lone_member((1, 1, 1))
    make_leader(member)
    member.step(AppendResponse(1, 2, member.raft.term, 2, True, 1, 1))
    assert appends_to(member, 2) == [], "a stale rejection caused a probe"
    member.step(AppendResponse(1, 2, member.raft.term, 3, True, 1, 1))
    (probe,) = appends_to(member, 2)
    assert probe.prev_index == 1


def test_new_commit_index_is_sent_to_followers_immediately():
    member = make_replicating_leader()
    member.propose(b"x")
    take_sent(member)
    ack(member, 2)
    assert [(m.to, m.commit, m.entries) for m in take_sent(member, AppendEntries)] == [
        (2, 3, ()),
        (3, 3, ()),
    ]


def test_append_that_only_advances_the_commit_index_gets_no_response():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    responses = []
    network.lose = lambda m: (
        isinstance(m, AppendResponse) and responses.append(m.sender)
    )
    leader.propose(b"x")
    network.settle()
    assert [member.applied for member in network] == [leader.applied] * 3
    assert sorted(responses) == [2, 3], "one for the entry"


def test_lost_append_response_is_recovered_after_a_heartbeat():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.lose = lambda m: isinstance(m, AppendResponse) and m.sender == 3
    leader.propose(b"x")
    network.settle()
    network.heal()
    assert network[3].raft.commit == leader.log.last, "it received the commit index"
    assert progress_of(leader, 3).match < leader.log.last
    network.tick(count=4)
    assert progress_of(leader, 3).match == leader.log.last


def test_slow_disk_does_not_stop_a_leaders_heartbeats():
    member = make_replicating_leader()
    member.saves_at_once = False
    member.propose(b"x")
    member.propose(b"y")
    take_sent(member)
    member.tick()
    assert {m.to for m in take_sent(member, Heartbeat)} == {2, 3}
    assert len(member.saving.entries) == 1
    member.saved()
    assert len(member.saving.entries) == 1, "pending entries share one save"


def test_uncommitted_log_stays_bounded_while_the_leader_is_partitioned():
    member = start_lone_member(uncommitted_bytes_max=1000, check_quorum=False)
    make_leader(member)
    ack(member, 2)
    taken = 0
    while member.propose(b"x" * 76):
        taken += 1
        assert taken < 100
    assert taken == 10
    assert member.step(Propose(1, 3, 0, ((EntryKind.NORMAL, b"y" * 76),))) is None
    assert member.has_notice("proposals_dropped")
    assert member.log.last == 1 + taken
    ack(member, 2)
    assert member.propose(b"x" * 2000), "a single entry may exceed the limit"


# -- Forwarded proposals ---------------------------------------------------------------


def test_forwarded_write_is_never_proposed_twice():
    member = start_lone_member(term=1)
    assert not member.propose(b"x"), "there is no leader to forward to"
    make_follower(member, 2, term=1)
    assert member.propose(b"x", b"y")
    forwarded = Propose(2, 1, 0, ((EntryKind.NORMAL, b"x"), (EntryKind.NORMAL, b"y")))
    assert take_sent(member) == [forwarded]
    # The proposal is not resent, however often the leader changes.
    make_follower(member, 3, term=2)
    member.tick(200)
    make_follower(member, 3, term=5)
    assert take_sent(member, Propose) == []
    # A follower does not forward a proposal that it receives.
    member.step(Propose(1, 3, 0, ((EntryKind.NORMAL, b"z"),)))
    assert take_sent(member, Propose) == []
    member.step(LeadershipTransferRequest(1, 3, 0, 2))
    assert take_sent(member) == []


def test_accepted_proposal_can_still_commit_after_its_leader_steps_down():
    # An accepted proposal may commit even after its leader steps down, so nothing may
    # report it as failed. Here the next leader commits it.
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.cut.update({(1, 2), (2, 1), (3, 1)})
    assert leader.propose(b"x")
    network.settle()
    network.tick(1, count=25)
    assert leader.raft.role is RaftRole.FOLLOWER
    assert not [n for n in leader.notices if "drop" in n.kind or "refus" in n.kind]
    network.heal()
    network.elect(3)
    network.tick(count=3)
    assert any(data == b"x" for _, _, data in network[2].applied)
    network.check()


def test_empty_proposal_batch_appends_nothing():
    member = make_replicating_leader()
    assert member.propose()
    assert member.log.last == 2


# -- snapshots -------------------------------------------------------------------------


def meta(index, term, *voters):
    return SnapshotMeta(index, term, configuration(*(voters or (1, 2, 3))))


def test_follower_behind_the_compacted_log_receives_a_snapshot():  # Raft paper 7
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.isolate(3)
    for number in range(5):
        leader.propose(b"%d" % number)
        network.settle()
    first = leader.snapshot()
    network.heal()
    # The leader compacts again while the snapshot is in flight.
    network.isolate()
    network.tick(count=1)
    held = []
    for _ in range(20):
        for message in list(network.inflight):
            network.inflight.remove(message)
            if isinstance(message, InstallSnapshot):
                held.append(message)
            else:
                network.hand_over(message)
        leader.tick()
        if held:
            break
    assert held[0].meta == first
    while network.inflight:
        network.hand_over(network.inflight.pop(0))
    for number in range(5):
        leader.propose(b"later %d" % number)
        network.settle()
    second = leader.snapshot()
    network.hand_over(held[0])
    network.settle()
    network.tick(count=5)
    assert network[3].raft.applied_index == leader.raft.applied_index
    assert network[3].applied == leader.applied
    assert network[3].disk.snapshot in {first, second}
    network.check()


def test_snapshot_is_sent_only_to_a_responsive_follower():
    member = start_lone_member((1, 1, 1), commit=3)
    make_leader(member)
    member.snapshot()
    member.step(AppendResponse(1, 2, member.raft.term, 3, True, 0, 0))
    assert [m.meta.index for m in take_sent(member, InstallSnapshot)] == [3]
    assert progress_of(member, 2).state is ProgressState.SNAPSHOT
    # Member 3 has never responded, so it is sent no snapshot.
    member.state.progress[3].next = 1
    member.state.progress[3].paused = False
    member.propose(b"x")
    assert take_sent(member, InstallSnapshot) == []
    member.tick()
    member.step(HeartbeatResponse(1, 3, member.raft.term, 1))
    assert [m.to for m in take_sent(member, InstallSnapshot)] == [3]


def make_leader_sending_snapshot():
    """Return a leader that is sending its snapshot at index 4 to member 2."""
    member = start_lone_member((1, 1, 1), commit=3, snapshot_retry_ticks=30)
    make_leader(member)
    ack(member, 3)
    member.snapshot()
    member.step(AppendResponse(1, 2, member.raft.term, 3, True, 0, 0))
    take_sent(member)
    return member


def exchange_heartbeats(member, *others):
    member.tick(2)
    sent = take_sent(member)
    for other in others:
        member.step(
            HeartbeatResponse(1, other, member.raft.term, member.state.heartbeat.round)
        )
    return sent + take_sent(member)


def test_no_appends_are_sent_during_a_snapshot_transfer():
    member = make_leader_sending_snapshot()
    member.propose(b"x")
    assert [m for m in take_sent(member, AppendEntries) if m.to == 2] == []
    member.step(AppendResponse(1, 2, member.raft.term, 3, True, 0, 0))
    exchange_heartbeats(member, 2, 3)
    assert progress_of(member, 2).state is ProgressState.SNAPSHOT


@pytest.mark.parametrize("ok", [True, False])
def test_follower_returns_to_the_probe_state_after_a_snapshot_transfer(ok):
    member = make_leader_sending_snapshot()
    member.raft.report_snapshot(2, ok)
    member.raft.report_snapshot(99, ok)
    member.raft.report_snapshot(3, ok)
    member.process_ready()
    assert progress_of(member, 2).state is ProgressState.PROBE
    assert take_sent(member) == [], "the follower has not responded yet"
    sent = exchange_heartbeats(member, 2, 3)
    if ok:
        probes = [m for m in sent if isinstance(m, AppendEntries) and m.to == 2]
        assert probes[0].prev_index == 4
    else:
        assert [m.meta.index for m in sent if isinstance(m, InstallSnapshot)] == [4]


def test_replication_resumes_after_a_snapshot_is_acknowledged():
    member = make_leader_sending_snapshot()
    member.propose(b"x")
    member.step(AppendResponse(1, 2, member.raft.term, 4, False, 0, 0))
    assert progress_of(member, 2).state is ProgressState.REPLICATE
    (message,) = [m for m in take_sent(member, AppendEntries) if m.to == 2]
    assert (message.prev_index, len(message.entries)) == (4, 1)


def test_snapshot_transfer_whose_outcome_is_never_reported_times_out_and_is_retried():
    member = make_leader_sending_snapshot()
    sent = []
    for _ in range(16):
        sent += exchange_heartbeats(member, 2, 3)
    assert any(isinstance(m, InstallSnapshot) for m in sent)
    assert member.has_notice("snapshot_transfer_finished")


def test_a_snapshot_behind_the_commit_index_is_not_installed():
    member = start_lone_member((1, 1, 1), commit=2)
    member.step(InstallSnapshot(1, 2, 1, meta(2, 1)))
    assert take_sent(member) == [AppendResponse(2, 1, 1, 2, False, 0, 0)]
    assert member.disk.snapshot.index == 0


def test_snapshot_matching_the_log_only_advances_the_commit_index():
    # Raft paper figure 13, rule 6: retain what follows.
    member = start_lone_member((1, 1, 1))
    member.step(InstallSnapshot(1, 2, 1, meta(2, 1)))
    assert take_sent(member) == [AppendResponse(2, 1, 1, 2, False, 0, 0)]
    assert (member.raft.commit, member.log.last) == (2, 3)
    assert member.disk.snapshot.index == 0


def test_snapshot_replaces_a_conflicting_log():  # raft paper figure 13, rule 7
    member = start_lone_member((1, 1, 1))
    member.saves_at_once = False
    member.step(InstallSnapshot(1, 2, 5, meta(2, 4, 1, 2)))
    assert take_sent(member) == []
    assert member.saving.snapshot == meta(2, 4, 1, 2)
    assert member.raft.applied_index == 0
    member.saved()
    assert take_sent(member) == [AppendResponse(2, 1, 5, 2, False, 0, 0)]
    assert member.raft.status().configuration == configuration(1, 2)
    assert (member.raft.applied_index, member.log.last) == (2, 2)
    assert member.disk.entries == []


def test_a_snapshot_is_accepted_while_older_entries_are_being_saved():
    member = start_lone_member((1,))
    member.saves_at_once = False
    member.step(append((1, 1), 1, 1))
    member.step(InstallSnapshot(1, 2, 1, meta(9, 1)))
    member.step(append((9, 1), 1, commit=10))
    member.saved()
    assert member.log.stable < 9, "the snapshot is not durable yet"
    assert member.raft.applied_index == 0
    member.saved()
    assert (member.log.stable, member.raft.applied_index) == (10, 10)
    assert [a.index for a in take_sent(member, AppendResponse)][-1] == 10


def test_log_is_not_compacted_while_a_snapshot_is_being_installed():
    member = start_lone_member((1,))
    member.saves_at_once = False
    member.step(InstallSnapshot(1, 2, 1, meta(9, 1)))
    member.raft.compact(9)
    assert member.raft.status().first_index == 10


def test_second_snapshot_is_ignored_while_the_first_is_being_installed():
    member = start_lone_member((1,))
    member.saves_at_once = False
    member.step(InstallSnapshot(1, 2, 1, meta(9, 1)))
    member.step(InstallSnapshot(1, 2, 1, meta(20, 1)))
    assert member.raft.commit == 9
    member.saved()
    member.step(InstallSnapshot(1, 2, 1, meta(20, 1)))
    member.saved()
    assert member.raft.applied_index == 20


def test_member_neither_applies_entries_nor_campaigns_while_restoring_a_snapshot():
    member = start_lone_member((1,))
    raft = member.raft
    raft.step(InstallSnapshot(1, 2, 1, meta(9, 1)))
    assert raft.install.received == meta(9, 1), "the next save includes the snapshot"
    ready = raft.ready()
    assert raft.install.received is None
    assert raft.applied_index == 0
    raft.report_persisted(ready.persist)
    raft.step(append((9, 1), 1, commit=10))
    ready = raft.ready()
    assert ready.restore == meta(9, 1)
    assert ready.committed == ()
    raft.report_persisted(ready.persist)
    for _ in range(50):
        raft.tick()
    assert raft.role is RaftRole.FOLLOWER
    assert not raft.ready().committed
    raft.report_snapshot_restored(meta(9, 1))
    assert [e.index for e in raft.ready().committed] == [10]
    with pytest.raises(InvariantViolated):
        raft.report_snapshot_restored(meta(9, 1))


def test_log_is_not_compacted_beyond_the_applied_index():
    member = start_lone_member((1, 1, 1, 1), commit=3)
    member.raft.report_snapshot_saved(meta(2, 1))
    member.raft.report_snapshot_saved(meta(1, 1))
    member.raft.compact(4)
    assert (member.log.offset, member.log.offset_term) == (3, 1)
    member.raft.compact(1)
    assert member.log.offset == 3
    with pytest.raises(InvariantViolated):
        member.raft.report_snapshot_saved(meta(4, 1))


def test_applied_entries_are_not_compacted_until_they_are_durable():
    member = start_lone_member((1,))
    member.saves_at_once = False
    member.step(append((1, 1), 1, 1, commit=3))
    assert (member.log.stable, member.raft.applied_index) == (1, 3)
    member.raft.compact(3)
    assert member.log.offset == 1
    member.saved()
    member.raft.compact(3)
    assert member.log.offset == 3


@pytest.mark.parametrize("index", [0, 1, 2])
def test_leader_sends_only_a_snapshot_that_its_log_continues(index):
    member = start_lone_member((1, 1, 1), commit=3)
    make_leader(member)
    if index:
        member.raft.report_snapshot_saved(meta(index, 1))
    member.raft.compact(2)
    member.log.wal_offset = 2
    take_sent(member)
    member.step(AppendResponse(1, 2, member.raft.term, 3, True, 0, 0))
    sent = [type(message) for message in take_sent(member)]
    assert sent == ([InstallSnapshot] if index == 2 else [])


@pytest.mark.parametrize("window", [0, 64])
def test_leader_sends_a_snapshot_instead_of_compacted_entries(window):
    member = start_lone_member((1, 1, 1), commit=3)
    make_leader(member)
    ack(member, 2, index=1)
    ack(member, 3)
    member.snapshot()
    take_sent(member)
    progress = progress_of(member, 2)
    member.log.wal_offset = member.log.offset
    progress.next = 2
    progress.inflight.extend([(2, 1)] * window)
    member.tick(2)
    member.step(HeartbeatResponse(1, 2, member.raft.term, 2))
    assert len(take_sent(member, InstallSnapshot)) == 1


# -- recovery and contract -------------------------------------------------------------


def test_committed_entries_are_redelivered_after_a_restart():
    network = Network([1])
    member = network[1]
    member.tick()
    member.propose(b"x", b"y")
    applied = list(member.applied)
    network.restart(1)
    member.tick()
    assert member.applied[: len(applied)] == applied


def with_six_committed(**settings: int) -> Raft:
    """Return a restarted core with six committed entries and none applied."""
    return Raft(
        start_lone_member((1,) * 6, commit=6, **settings).config,
        hard_state=HardState(1, 0, 6),
        snapshot=meta(0, 0),
        entries=log_of((1,) * 6),
        randbelow=lambda n: 0,
    )


def test_committed_entries_are_delivered_in_bounded_batches():
    raft = with_six_committed(committed_bytes_max=2 * ENTRY_OVERHEAD_BYTES)
    sizes = []
    while raft.has_ready():
        committed = raft.ready().committed
        sizes.append(len(committed))
        raft.report_applied(committed[-1].index)
    assert sizes == [2, 2, 2]


def test_committed_entries_not_yet_applied_are_delivered_to_the_application_again():
    raft = with_six_committed()
    handed = []
    while raft.has_ready():
        committed = raft.ready().committed
        handed.append([entry.index for entry in committed])
        raft.report_applied(committed[:4][-1].index)
    assert handed == [[1, 2, 3, 4, 5, 6], [5, 6]]
    assert raft.applied_index == 6


def test_reporting_a_save_or_apply_that_raft_never_requested_violates_an_invariant():
    member = start_lone_member((1, 1))
    with pytest.raises(InvariantViolated, match="not the one in progress"):
        member.raft.report_persisted(PersistRequest(None, (), None, ()))
    with pytest.raises(InvariantViolated, match="handed out"):
        member.raft.report_applied(2)


def test_status_reports_indexes_and_follower_progress():
    member = start_lone_member((1, 1))
    status = member.raft.status()
    assert (status.last_index, status.first_index, status.progress) == (2, 1, ())
    make_leader(member)
    ack(member, 2)
    status = member.raft.status()
    assert status.leader == status.member_id == member.raft.leader == 1
    assert [(p.member_id, p.match, p.state) for p in status.progress] == [
        (2, 3, "replicate"),
        (3, 0, "probe"),
    ]
    assert [p.recently_active for p in status.progress] == [True, False]


def test_leader_learns_which_followers_have_writable_disks():
    network = Network([1, 2, 3])
    leader = network.elect(1)

    def writable():
        return {p.member_id: p.writable for p in leader.raft.status().progress}

    network[2].raft.report_disk_health(writable=False)
    network.tick(count=1)
    assert writable() == {2: False, 3: True}
    network[2].raft.report_disk_health(writable=True)
    network.tick(count=1)
    assert writable() == {2: True, 3: True}


def test_leader_assumes_a_followers_disk_is_unwritable_until_told_otherwise():
    member = start_lone_member()
    make_leader(member)
    ack(member, 2)
    assert [p.writable for p in member.raft.status().progress] == [False, False]


def test_vote_response_is_held_back_until_a_pending_disk_write_completes():
    member = start_lone_member((1,))
    member.saves_at_once = False
    member.step(append((1, 1), 1))
    member.step(RequestVote(1, 3, 1, 9, 9, True, False))
    assert take_sent(member) == []


def test_nothing_is_compacted_while_a_snapshot_is_being_installed():
    member = start_lone_member((1, 1, 1), commit=3)
    member.raft.step(InstallSnapshot(1, 2, 1, meta(9, 1)))
    member.raft.compact(10)
    assert member.log.offset == 9


def test_heartbeats_are_sent_at_the_configured_interval_in_ticks():
    member = start_lone_member(heartbeat_ticks=3)
    make_leader(member)
    sent = []
    for _ in range(7):
        member.tick()
        sent.append(len(take_sent(member, Heartbeat)))
    assert sent == [0, 0, 2, 0, 0, 2, 0]


def freeze_follower(**config):
    """Return a cluster, its leader, and a follower with a disk write in flight."""
    network = Network((1, 2, 3), inflight_messages_max=2, **config)
    network.elect(1)
    leader, frozen = network[1], network[2]
    frozen.saves_at_once = False
    leader.propose(b"first")
    network.settle()
    frozen.tick()
    return network, leader, frozen


def test_follower_with_a_frozen_disk_keeps_receiving_and_applying_entries():
    network, leader, frozen = freeze_follower()
    match = leader.state.progress[2].match
    for _ in range(10):
        leader.propose(b"x")
        network.settle()
    assert frozen.applied == leader.applied
    assert leader.state.progress[2].match == match
    assert len(frozen.state.output.after_sync) == 1
    frozen.saved()
    frozen.saved()
    network.settle()
    assert leader.state.progress[2].match == leader.log.last


def test_leader_resends_entries_that_a_follower_received_but_lost_in_a_crash():
    network, leader, frozen = freeze_follower()
    leader.propose(b"x")
    network.settle()
    frozen.saves_at_once = True
    frozen.start()
    leader.raft.report_unreachable(2)
    leader.tick(2)
    network.settle()
    assert frozen.applied == leader.applied


def test_receipt_beyond_the_leaders_log_is_ignored():
    _, leader, _ = freeze_follower()
    leader.step(AppendReceipt(1, 2, leader.raft.term, leader.log.last + 1))
    assert leader.state.progress[2].received == 0


def test_frozen_follower_is_held_back_once_too_many_committed_bytes_are_unsaved():
    network, leader, frozen = freeze_follower(unsaved_bytes_max=500)
    assert not frozen.raft.is_held_back_by_disk
    for _ in range(20):
        leader.propose(b"x" * 100)
        network.settle()
    assert frozen.raft.is_held_back_by_disk
    assert frozen.log.bytes_between(frozen.log.stable, frozen.log.last) < 1000


def test_frozen_follower_rejects_an_append_without_waiting_for_its_disk():
    network, leader, frozen = freeze_follower()
    network.isolate(2)
    leader.propose(b"lost")
    network.settle()
    network.heal()
    leader.propose(b"next")
    network.settle()
    assert frozen.applied == leader.applied


def test_only_a_follower_with_a_leader_resends_proposals():
    network = Network((1, 2, 3))
    network[2].raft.resend([b"x"])
    assert network[2].raft.output.messages == []
    network.elect(1)
    network[1].raft.resend([b"x"])
    assert network[1].raft.output.messages == []
    network[2].raft.resend([b"x"])
    (message,) = network[2].raft.output.messages
    assert (message.to, message.term, message.is_resent) == (
        1,
        network[1].raft.term,
        True,
    )


def test_receipt_from_an_earlier_term_is_ignored():
    _, leader, _ = freeze_follower()
    leader.step(AppendReceipt(1, 2, leader.raft.term - 1, leader.log.last))
    assert leader.state.progress[2].received == 0
