"""A leader sends compacted entries, which its driver reads from the WAL."""

import pytest

from kvd.errors import InvariantViolated
from kvd.raft.log import COMPACTED_TERMS_MAX, UNKNOWN_TERM, Log
from kvd.raft.messages import (
    AppendEntries,
    AppendResponse,
    HeartbeatResponse,
    InstallSnapshot,
    SnapshotMeta,
    WalRead,
)
from tests.unit.raft.network import (
    ack,
    log_of,
    make_follower,
    make_leader,
    start_lone_member,
    take_sent,
)

TERMS = (1, 1, 2, 2, 2, 3, 3, 3)


def reading_leader(hint=(2, 1), **config):
    """Return a leader that has requested the entries that member 2 lacks."""
    member = start_lone_member(TERMS, commit=8, **config)
    make_leader(member)
    member.raft.compact(8)
    member.reads_wal_at_once = False
    member.step(AppendResponse(1, 2, member.raft.term, 8, True, *hint))
    return member


def fail_read(member):
    member.raft.report_wal_read(member.wal_reads.pop(), [])
    member.process_ready()


def save_snapshot(member, index):
    meta = SnapshotMeta(index, TERMS[index - 1], member.raft.configuration)
    member.raft.report_snapshot_saved(meta)


def exchange_heartbeats(member):
    member.tick(2)
    member.step(HeartbeatResponse(1, 2, member.raft.term, 1))


def test_follower_receives_entries_from_the_wal_and_then_from_memory():
    member = reading_leader()
    member.reads_wal_at_once = True
    member.read_wal()
    ack(member, 2, index=5)
    sent = [(m.prev_index, m.prev_term, len(m.entries)) for m in take_sent(member)]
    assert sent == [(2, 1, 3), (5, 2, 3), (8, 3, 1)]
    assert member.raft.progress[2].wal_entries is None


def test_entries_from_the_wal_obey_flow_control_without_being_read_again():
    member = reading_leader(append_bytes_max=1, inflight_messages_max=1)
    ack(member, 2, index=2)
    member.read_wal()
    for index in (3, 4, 5):
        assert not member.wal_reads
        (message,) = take_sent(member)
        assert [entry.index for entry in message.entries] == [index]
        ack(member, 2, index=index)
    assert member.wal_reads == [WalRead(2, 6, 8)]


def test_only_one_wal_read_per_follower_is_in_flight():
    member = reading_leader()
    exchange_heartbeats(member)
    assert member.wal_reads == [WalRead(2, 3, 8)]


def test_leader_skips_a_followers_conflicting_entries_in_the_compacted_log():
    assert reading_leader(hint=(7, 1)).wal_reads == [WalRead(2, 3, 8)]


def test_overwritten_entry_from_the_wal_is_never_sent():
    member = reading_leader()
    with pytest.raises(InvariantViolated, match="entry 3 has term 1 in the WAL"):
        member.raft.report_wal_read(member.wal_reads[0], log_of((1, 1, 1))[2:])


@pytest.mark.parametrize("is_reelected", [False, True])
def test_wal_read_of_an_earlier_term_is_ignored(is_reelected):
    member = reading_leader()
    make_follower(member, term=9)
    if is_reelected:
        make_leader(member)
    member.read_wal()
    assert take_sent(member) == []


def test_failed_wal_read_is_ignored_if_the_follower_has_moved_on():
    member = reading_leader()
    save_snapshot(member, 8)
    ack(member, 2, index=6)
    fail_read(member)
    assert not take_sent(member, InstallSnapshot)
    assert member.wal_reads == [WalRead(2, 7, 8)]


def test_snapshot_that_predates_the_log_in_memory_is_continued_from_the_wal():
    member = reading_leader()
    save_snapshot(member, 3)
    fail_read(member)
    assert [message.meta.index for message in take_sent(member)] == [3]
    ack(member, 2, index=3)
    member.read_wal()
    assert [m.prev_index for m in take_sent(member, AppendEntries)] == [3]


def test_wal_reads_follow_a_snapshot_from_its_arrival_until_the_follower_catches_up():
    member = reading_leader()
    save_snapshot(member, 3)
    fail_read(member)
    member.raft.report_snapshot(2, ok=False)
    exchange_heartbeats(member)
    assert not member.wal_reads[0].follows_snapshot
    fail_read(member)
    ack(member, 2, index=3)
    for first in (4, 7):
        assert member.wal_reads == [WalRead(2, first, 8, follows_snapshot=True)]
        member.read_wal()
    assert not member.raft.progress[2].catch_up_index


def test_follower_waits_for_a_snapshot_that_includes_an_unreadable_entry():
    member = reading_leader()
    save_snapshot(member, 2)
    fail_read(member)
    exchange_heartbeats(member)
    assert not take_sent(member, InstallSnapshot)
    assert not member.wal_reads
    save_snapshot(member, 8)
    exchange_heartbeats(member)
    assert take_sent(member, InstallSnapshot)


def test_learner_is_not_promoted_while_it_needs_compacted_entries():
    member = reading_leader(voters=(1, 3), learners=(2,))
    ack(member, 2, index=2)
    assert member.raft.promotable_learner({2: 0}) == 0
    ack(member, 2, index=8)
    assert member.raft.promotable_learner({2: 0}) == 2


def test_log_remembers_a_bounded_number_of_compacted_terms():
    log = Log(0, 0)
    log.load_durable_entries(log_of(range(1, COMPACTED_TERMS_MAX + 10)))
    log.compact(log.last)
    assert log.wal_offset == 10
    assert [log.remembered_term(index) for index in (9, 10)] == [UNKNOWN_TERM, 10]


def test_entries_before_a_leaders_snapshot_are_never_read_from_the_wal():
    log = Log(0, 0)
    log.load_durable_entries(log_of(TERMS))
    log.compact(5)
    log.reset(20, 7)
    assert (log.wal_offset, log.remembered_term(4)) == (20, UNKNOWN_TERM)
    assert log.find_conflict_by_term(4, 1) == 4
