"""The fields of ``kvd/raft/state.py`` relate to each other as their comments say."""

import pytest

from kvd.raft.core import Raft
from kvd.raft.log import ENTRY_OVERHEAD_BYTES
from kvd.raft.messages import NO_MEMBER, RaftRole
from tests.support.sizes import random_runs
from tests.unit.raft.network import Network
from tests.unit.raft.random_helpers import run_random_removals, storm


def check_role(state):
    is_leader = state.role is RaftRole.LEADER
    assert is_leader == (state.leader == state.me)
    if is_leader:
        members = state.configuration.voters | state.configuration.learners
        assert set(state.progress) == members | {state.me}
        for progress in state.progress.values():
            assert progress.round <= state.heartbeat.round
        assert not state.election.votes
        assert state.has_committed_in_term or not state.reads.rounds
    else:
        assert not state.progress
        assert not state.reads.waiting
        assert not state.reads.rounds
        assert not state.membership.leaving_index
        assert state.transfer.target == NO_MEMBER
    if state.role is not RaftRole.FOLLOWER:
        assert not state.reads.forwarded
        assert is_leader or state.leader == NO_MEMBER
    if state.role is RaftRole.CANDIDATE and state.me in state.election.votes:
        durable = state.disk.durable_state
        assert (durable.term, durable.vote) == (state.term, state.me)


def check_timers(state):
    ticks = state.config.election_ticks
    assert ticks <= state.election.timeout_ticks < 2 * ticks
    assert state.heartbeat.elapsed_ticks < state.config.heartbeat_ticks


def check_transfer(state):
    transfer = state.transfer
    if transfer.target == NO_MEMBER:
        assert not transfer.held_proposals
    else:
        assert transfer.target in state.configuration.voters - {state.me}
        assert transfer.elapsed_ticks < state.config.election_ticks
    assert transfer.held_bytes == sum(
        len(data) + ENTRY_OVERHEAD_BYTES for data in transfer.held_proposals
    )


def check_disk(state):
    durable, submitted = state.disk.durable_state, state.disk.submitted_state
    assert state.log.last_term <= state.term
    assert durable.term <= submitted.term <= state.term
    assert durable.commit <= submitted.commit <= state.commit
    if state.disk.in_flight is None:
        assert durable == submitted
        assert not state.disk.is_slow


def check_snapshots(state):
    assert state.snapshot is None or state.snapshot.index <= state.commit
    install, write = state.install, state.disk.in_flight
    saving = None if write is None else write.snapshot
    stages = (install.received, saving, install.durable, install.restoring)
    if occupied := [meta for meta in stages if meta is not None]:
        (meta,) = occupied
        assert state.delivered_index < meta.index == state.log.offset
        assert state.role is RaftRole.FOLLOWER


CHECKS = (check_role, check_timers, check_transfer, check_disk, check_snapshots)


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("seed", range(random_runs(15)))
@pytest.mark.parametrize("run", [storm, run_random_removals])
def test_raft_state_invariants_hold_under_random_faults(monkeypatch, run, seed):
    has_ready, roles = Raft.has_ready, set()

    def checked(raft):
        roles.add(raft.role)
        for check in CHECKS:
            check(raft)
        return has_ready(raft)

    monkeypatch.setattr(Raft, "has_ready", checked)  # It is called after each input.
    run(seed)
    assert {RaftRole.LEADER, RaftRole.FOLLOWER} <= roles


def test_raft_state_rejects_an_unknown_field():
    """A test or planted bug that assigns to a former name must not pass silently."""
    raft = Network([1])[1].raft
    for record in (raft, raft.election, raft.transfer, raft.disk, raft.output):
        with pytest.raises(AttributeError):
            record.former_name = 0
