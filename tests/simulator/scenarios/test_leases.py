"""Leases never expire early, always expire, and are not renewed by a deposed leader."""

import pytest

from kvd.frontend.v3.lease.clock import LeaseClock
from kvd.frontend.v3.lease.service import Leases
from kvd.store.v2.commands import Op
from tests.simulator.faults import Nemesis
from tests.simulator.scenarios.leases import LeaseViolation, LeaseWorld, run_with_faults
from tests.simulator.scenarios.mutants_helpers import SEEDS_MAX

SEEDS = range(6)


@pytest.fixture
def world():
    world = LeaseWorld()
    world.lead()
    world.level()
    return world


def test_keep_alives_through_followers_renew_the_lease(world):
    one, other = world.others(world.lead())
    lease_id = world.grant(one, 3)
    for run in (other, one, world.lead(), other):
        world.run(2.5)
        assert world.renew(run, lease_id) == 3
    assert world.members_with_lease(lease_id) == [1, 2, 3]
    world.run(4.5)
    assert world.members_with_lease(lease_id) == []
    assert world.renew(one, lease_id) == 0
    world.check()


def test_leader_deposed_during_a_process_pause_neither_expires_nor_renews_leases(
    world,
):  # T22
    old = world.lead()
    follower = world.others(old)[0]
    lease_id = world.grant(follower, 4)
    left = world.grant(follower, 4)
    old.process.pause()
    waits = world.keep_alive(old, left)  # queued in the paused member's sockets
    new = world.lead(among=[run.member_id for run in world.others(old)])
    for _ in range(5):
        world.run(2)
        assert world.renew(new, lease_id) == 4
    assert world.members_with_lease(left) == [old.member_id]
    old.process.resume()
    assert world.until(lambda: waits) == [0]
    for _ in range(3):
        world.run(2)
        assert world.renew(old, lease_id) == 4
    world.check()


def test_deposed_leader_does_not_report_a_lease_granted_by_its_successor_as_missing(
    world,
):
    old = world.lead()
    new, other = world.others(old)
    assert world.renew(old, world.grant(old, 60)) == 60
    old.process.after(0, old.node.transfer_leadership, new.member_id)
    world.until(lambda: new.node.term > old.node.term)
    for item in (new, other):
        # the old leader misses the election
        world.network.cut(item.member_id, old.member_id)
    world.until(lambda: new.node.is_leader)
    results = world.keep_alive(old, world.grant(new, 60))
    assert old.node.is_leader
    world.run(1)
    assert results == []
    world.heal()
    assert world.until(lambda: results)[0] in {59, 60}


def test_keep_alive_for_a_revoked_lease_fails_on_every_member(world):  # T23
    runs = [world.lead(), *world.others(world.lead())]
    for number in range(30):
        one, other = runs[number % 3], runs[(number + 1) % 3]
        lease_id = world.grant(one, 60)
        racing = world.keep_alive(other, lease_id)
        world.result(other, "LeaseRevoke", ID=lease_id)
        assert world.renew(one, lease_id) == 0
        assert racing[0] in {0, 60}


def test_a_keep_alive_right_after_the_grant_finds_the_lease(world):  # T24
    one, other = world.others(world.lead())
    world.network.link(world.lead().member_id, other.member_id).seconds = 0.3
    for _ in range(10):
        assert world.renew(other, world.grant(one, 60)) == 60


def test_lease_checkpoints_preserve_the_remaining_ttl_across_elections():  # T26
    world = LeaseWorld(checkpoints=True)
    world.lead()
    world.level()
    lease_id = world.grant(world.lead(), 1000)
    world.run(301)
    for _ in range(3):
        old = world.lead()
        world.isolate(old.member_id)
        world.lead(among=[run.member_id for run in world.others(old)])
        world.heal()
        world.settle()
    response = world.result(world.lead(), "LeaseTimeToLive", ID=lease_id)
    assert response.grantedTTL == 1000
    assert 680 < response.TTL <= 701


@pytest.mark.parametrize("snapshot_count", [5, 10_000])
def test_negative_lease_id_survives_a_member_restart(snapshot_count):  # T27
    world = LeaseWorld(snapshot_count=snapshot_count)
    world.lead()
    world.level()
    lease_id = world.grant(world.lead(), 60, -7)
    assert lease_id == -7
    for number in range(8):
        world.put(world.lead(), "/key", str(number))
    follower = world.others(world.lead())[0]
    world.cluster.kill(follower.machine)
    run = world.member(follower.member_id)
    world.settle()
    assert world.members_with_lease(-7) == [1, 2, 3]
    assert world.renew(run, -7) == 60


def test_leases_restored_from_a_snapshot_expire():  # T05
    # Authentication is irrelevant here, since revocations are not rechecked on apply.
    world = LeaseWorld(snapshot_count=5, catchup_entries=0)
    world.lead()
    world.level()
    lease_ids = [world.grant(world.lead(), 3) for _ in range(12)]
    for machine in world.cluster.machines.values():
        world.cluster.kill(machine)
    world.lead()
    world.level()
    assert all(run.restored_index for run in world.cluster.serving())
    assert [world.members_with_lease(lease_id) for lease_id in lease_ids] == [
        [1, 2, 3]
    ] * 12
    world.run(3 + 2 * 0.5 + 1)
    assert [world.members_with_lease(lease_id) for lease_id in lease_ids] == [[]] * 12
    world.check()


@pytest.mark.parametrize("fault", ["pause", "partition", "no quorum", "lost term"])
def test_abandoned_lease_expires_although_elections_recur(world, fault):
    abandoned, renewed = (world.grant(world.lead(), 10) for _ in range(2))
    for _ in range(5):
        leader = world.lead()
        term = leader.raft.term
        if fault == "pause":
            world.timeline.after(2, leader.pause())
        elif fault == "no quorum":
            for run in world.others(leader):
                world.isolate(run.member_id)
            world.begin(leader, Op.SET, "/longest-log")
        else:
            world.isolate(leader.member_id)
        if fault == "lost term":
            while not (
                ahead := [r for r in world.others(leader) if r.raft.term > term]
            ):
                world.run(0.0005)
            world.isolate(ahead[0].member_id)
        world.run(2)
        world.heal()
        world.run(5)
        assert world.lead().raft.term > term
        assert world.renew(world.lead(), renewed) == 10
    assert world.members_with_lease(abandoned) == []
    world.check()


@pytest.mark.parametrize("seed", SEEDS)
def test_lease_guarantees_hold_under_random_faults(seed):
    world = run_with_faults(seed, nemesis=Nemesis, early_elections=seed % 2 == 1)
    assert world.promises.kept > 30
    assert world.promises.ended


class UnconfirmedLeaderClock(LeaseClock):
    """A buggy lease clock that never confirms its leadership with a quorum."""

    async def _confirm_leadership(self):
        self._apply_grants_and_revocations()
        return self._member.commit_index


class IgnoresOldLeasesClock(LeaseClock):
    """A buggy lease clock that never expires leases from before its election."""

    def _initialize_next_deadlines(self):
        self._unscheduled = None


class EarlyDeadlineClock(LeaseClock):
    """A buggy lease clock that ignores earlier renewals after an election."""

    def _initial_deadline(self, _lease_id, lease):
        return self._elected_at + lease.ttl / 2


class StaleTransferClock(LeaseClock):
    """A buggy lease clock that sends outdated deadlines in a leadership transfer."""

    def _serve_deadline_transfer(self, body):
        return (
            super()
            ._serve_deadline_transfer(body)
            .addCallback(lambda left: bytes(len(left)))
        )


@pytest.mark.parametrize(
    "planted",
    [
        UnconfirmedLeaderClock,
        IgnoresOldLeasesClock,
        EarlyDeadlineClock,
        StaleTransferClock,
    ],
)
def test_simulator_catches_planted_bugs_in_lease_timekeeping(planted):
    class Service(Leases):
        def __init__(self, context, *factories):
            super().__init__(context, *factories)
            self.clock = planted(context)

    for seed in range(SEEDS_MAX):
        try:
            run_with_faults(seed, nemesis=Nemesis, service=Service)
        except LeaseViolation:
            return
    pytest.fail("nobody noticed")
