"""Membership changes while a member's disk does not respond (disk-stalls.rst)."""

import pytest

from kvd.raft.messages import (
    ConfigChange,
    ConfigChangeKind,
    ConfigChangeRejection,
    EntryKind,
    Propose,
)
from tests.unit.raft.network import Network, ack, make_leader, start_lone_member

REMOVE = ConfigChangeKind.REMOVE


@pytest.mark.parametrize(
    ("kind", "member_id", "is_strict", "needed"),
    [
        (REMOVE, 3, True, {1, 2}),
        (REMOVE, 1, True, {1, 2, 3}),
        (REMOVE, 3, False, {1}),
        (ConfigChangeKind.ADD_LEARNER, 5, True, {1}),
        (ConfigChangeKind.ADD_VOTER, 4, True, {1, 4}),
        (ConfigChangeKind.ADD_VOTER, 5, True, {1, 2, 3}),
    ],
)
@pytest.mark.parametrize("frozen", [1, 2, 3, 4])
def test_barrier_waits_only_for_the_disks_that_the_change_needs(
    kind, member_id, is_strict, needed, frozen
):
    leader = start_lone_member(learners=(4,), strict_reconfig=is_strict)
    make_leader(leader)
    ack(leader, 2, 3, 4)
    leader.saves_at_once = frozen != 1
    index = leader.raft.append_barrier()
    leader.process_ready()
    ack(leader, *{2, 3, 4} - {frozen})
    is_saved = leader.raft.is_barrier_saved(index, ConfigChange(kind, member_id))
    assert is_saved == (frozen not in needed)


@pytest.mark.parametrize(
    ("saves", "rejection"), [(True, None), (False, ConfigChangeRejection.UNHEALTHY)]
)
def test_unwritable_voter_counts_only_while_it_saves_entries(saves, rejection):
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network[2].saves_at_once = saves
    network[2].raft.report_disk_health(writable=False)
    for _ in range(12):
        leader.propose(b"x")
        network.tick()
    assert leader.raft.validate_config_change(ConfigChange(REMOVE, 3)) is rejection


def stuck_in_own_removal():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    leader.saves_at_once = False
    leader.change(REMOVE, 1)
    network.tick()
    return network, leader


def test_leader_transfers_leadership_during_its_removal_only_if_its_disk_is_stuck():
    network, leader = stuck_in_own_removal()
    assert not leader.transfer(2)
    leader.raft.report_disk_health(writable=False)
    assert leader.transfer(2)
    network.tick()
    assert network.leader().raft.configuration.voters == {2, 3}


def test_aborted_transfer_appends_nothing_after_the_leaders_removal():
    network, leader = stuck_in_own_removal()
    leader.raft.report_disk_health(writable=False)
    network.isolate(2)
    assert leader.transfer(2)
    leader.step(Propose(1, 3, leader.raft.term, ((EntryKind.NORMAL, b"x"),)))
    network.tick(1, count=11)
    assert leader.has_notice("transfer_aborted")
    assert leader.log.last == leader.raft.membership.leaving_index
    rejection = leader.raft.validate_config_change(ConfigChange(REMOVE, 2))
    assert rejection is ConfigChangeRejection.PENDING


def test_lag_is_the_time_that_a_follower_takes_to_save_a_committed_entry():
    network = Network([1, 2, 3])
    leader = network.elect(1)

    def lags_after(ticks):
        network.tick(count=ticks)
        return {it.member_id: it.lag_ticks for it in leader.raft.status().progress}

    network[2].saves_at_once = False
    assert lags_after(8) == {2: 0, 3: 0}  # Without writes, nobody is behind.
    leader.propose(b"a")
    network.settle()
    assert lags_after(8) == {2: 7, 3: 0}
    network[2].saves_at_once = True
    network[2].saved()
    network.settle()
    assert lags_after(3) == {2: 0, 3: 0}
