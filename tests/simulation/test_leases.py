"""Leases on whole members: never early, not for ever, and never by a deposed leader."""

import pytest

from kvd.frontend.v3.lease_clock import LeaseClock
from kvd.frontend.v3.leases import Leases
from kvd.store.mvcc.messages import LeaseRevokeRequest, LeaseTimeToLiveRequest
from tests.simulation.leases import BrokenPromise, LeaseWorld, run_story
from tests.simulator.faults import Nemesis

SEEDS = range(6)


@pytest.fixture
def world():
    world = LeaseWorld()
    world.lead()
    world.level()
    return world


def test_keep_alives_through_followers(world):
    one, other = world.others(world.lead())
    lease_id = world.grant(one, 3)
    for run in (other, one, world.lead(), other):
        world.run(2.5)
        assert world.renew(run, lease_id) == 3
    assert world.lives(lease_id) == [1, 2, 3]
    world.run(4.5)
    assert world.lives(lease_id) == []
    assert world.renew(one, lease_id) == 0
    world.check()


def test_t22_a_leader_that_was_stopped_ends_no_lease_and_renews_none(world):
    old = world.lead()
    follower = world.others(old)[0]
    lease_id = world.grant(follower, 4)
    left = world.grant(follower, 4)
    old.process.pause()
    waits = world.keep_alive(old, left)  # in its sockets
    new = world.lead(among=[run.member_id for run in world.others(old)])
    for _ in range(5):
        world.run(2)
        assert world.renew(new, lease_id) == 4
    assert world.lives(left) == [old.member_id]
    old.process.resume()
    assert world.until(lambda: waits) == [0]
    for _ in range(3):
        world.run(2)
        assert world.renew(old, lease_id) == 4
    world.check()


def test_a_leader_that_has_handed_over_says_of_no_lease_that_it_is_gone(world):
    old = world.lead()
    new, other = world.others(old)
    assert world.renew(old, world.grant(old, 60)) == 60
    old.process.after(0, old.node.transfer_leadership, new.member_id)
    world.until(lambda: new.node.term > old.node.term)
    for each in (new, other):
        world.network.cut(each.member_id, old.member_id)  # it does not hear of it
    world.until(lambda: new.node.is_leader)
    answers = world.keep_alive(old, world.grant(new, 60))
    assert old.node.is_leader
    world.run(1)
    assert answers == []
    world.heal()
    assert world.until(lambda: answers)[0] in {59, 60}


def test_t23_after_a_revoke_no_keep_alive_succeeds_anywhere(world):
    runs = [world.lead(), *world.others(world.lead())]
    for number in range(30):
        one, other = runs[number % 3], runs[(number + 1) % 3]
        lease_id = world.grant(one, 60)
        racing = world.keep_alive(other, lease_id)
        world.result(other, "LeaseRevoke", LeaseRevokeRequest(ID=lease_id))
        assert world.renew(one, lease_id) == 0
        assert racing[0] in {0, 60}


def test_t24_a_keep_alive_right_after_the_grant_finds_the_lease(world):
    one, other = world.others(world.lead())
    world.network.link(world.lead().member_id, other.member_id).seconds = 0.3
    for _ in range(10):
        assert world.renew(other, world.grant(one, 60)) == 60


def test_t26_with_checkpoints_elections_give_no_time_back():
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
    request = LeaseTimeToLiveRequest(ID=lease_id)
    response = world.result(world.lead(), "LeaseTimeToLive", request)
    assert response.grantedTTL == 1000
    assert 680 < response.TTL <= 701


@pytest.mark.parametrize("snapshot_count", [5, 10_000])
def test_t27_a_negative_id_survives_the_restart_of_a_member(snapshot_count):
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
    assert world.lives(-7) == [1, 2, 3]
    assert world.renew(run, -7) == 60


def test_t05_leases_out_of_a_snapshot_are_revoked():
    # Auth has no part in it: no request is checked again where it is applied.
    world = LeaseWorld(snapshot_count=5, catchup_entries=0)
    world.lead()
    world.level()
    lease_ids = [world.grant(world.lead(), 3) for _ in range(12)]
    for machine in world.cluster.machines.values():
        world.cluster.kill(machine)
    world.lead()
    world.level()
    assert all(run.restored_index for run in world.cluster.serving())
    assert [world.lives(each) for each in lease_ids] == [[1, 2, 3]] * 12
    world.run(3 + 2 * 0.5 + 1)
    assert [world.lives(each) for each in lease_ids] == [[]] * 12
    world.check()


@pytest.mark.parametrize("seed", SEEDS)
def test_clients_can_rely_on_their_leases(seed):
    world = run_story(seed, nemesis=Nemesis)
    assert world.promises.kept > 30
    assert world.promises.ended


class Certain(LeaseClock):
    """Takes itself for the leader as long as it does not hear of another."""

    async def _confirm_leadership(self):
        self._sync_lease_changes()
        return self._member.commit_index


class Forgetful(LeaseClock):
    """Revokes no lease that was granted before this member led."""

    def _place_some(self):
        self._unplaced = None


class Hasty(LeaseClock):
    """Lets leases go on after an election as if they had never been renewed."""

    def _first_deadline(self, _lease_id, lease):
        return self._elected_at + lease.ttl / 2


class Overtaken(LeaseClock):
    """Hands over deadlines that miss the last renewals."""

    def _hand_over(self, body):
        return super()._hand_over(body).addCallback(lambda left: bytes(len(left)))


@pytest.mark.parametrize("planted", [Certain, Forgetful, Hasty, Overtaken])
def test_a_planted_bug_is_found(planted):
    class Service(Leases):
        def __init__(self, context, *parts):
            super().__init__(context, *parts)
            self.clock = planted(context)

    for seed in range(30):
        try:
            run_story(seed, nemesis=Nemesis, service=Service)
        except BrokenPromise:
            return
    pytest.fail("nobody noticed")
