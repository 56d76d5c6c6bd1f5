"""Clusters that mix two releases, of which the newer has an extra state machine."""

import attrs
import pytest

from kvd.errors import ConfigError, Unavailable, UnavailableReason, UpgradeRequired
from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.membership.codec import (
    encode_feature_level_request,
    encode_publish_request,
    encode_record,
)
from tests.simulator.ledger import NEW, OLD
from tests.simulator.scenarios.mutants_helpers import SEEDS_MAX
from tests.simulator.simulated_member import record_of

from .world import World


class MixedReleaseWorld(World):
    """A cluster whose members run the given releases, in order of member ID."""

    def __init__(self, *releases, **tuning):
        super().__init__(len(releases), **tuning)
        for machine, level in zip(
            self.cluster.machines.values(), releases, strict=True
        ):
            machine.feature_level_max = level
        self.cluster.restarts = False

    def stop(self, member_id):
        self.cluster.kill(self.machine(member_id))

    def start(self, member_id, level):
        machine = self.machine(member_id)
        machine.feature_level_max = level
        self.cluster.start(machine)
        return machine

    def install(self, member_id, level):
        """Restart a member with another release, and wait until it serves clients."""
        self.stop(member_id)
        self.start(member_id, level)
        run = self.member(member_id)
        self.until(lambda: run.node.status().ready_to_serve)
        return run

    def expect_exit(
        self, error=UpgradeRequired, why=f"level {NEW}, .* install a newer"
    ):
        """Run until a member exits with the expected error."""
        with pytest.raises(error, match=why):
            self.run(30.0)
        self.cluster.problems.clear()

    def level(self):
        return {run.cluster.feature_level for run in self.cluster.serving()}

    def write(self, run, line):
        """Write a line to the ledger, and return the result or the error."""
        results = self.submit(
            run, lambda run: run.node.propose("ledger", line.encode())
        )
        self.until(lambda: results)
        return results[0]

    def wait_for_new_level(self):
        """
        Wait for the new feature level, write a ledger line, and return the leader.
        """
        self.until(lambda: self.level() == {NEW})
        leader = self.lead()
        self.write(leader, "first")
        return leader

    def ledgers(self):
        return {run.ledger.state() for run in self.cluster.serving()}


def test_new_state_machine_is_enabled_once_the_last_member_is_upgraded():
    world = MixedReleaseWorld(OLD, OLD, OLD)
    world.put(world.lead(), "/k", "1")
    for member_id in (1, 2, 3):
        world.settle()
        assert world.level() == {OLD}
        run = world.install(member_id, NEW)
        world.put(run, "/k", str(member_id))
        if member_id < 3:
            rejected = world.write(run, "too early")
            assert isinstance(rejected, Unavailable)
            assert rejected.reason is UnavailableReason.FEATURE_LEVEL
            assert not rejected.may_take_effect
    # Once the last member is ready to serve, the new state machine is available.
    assert world.write(run, "first").value
    world.settle()
    assert world.level() == {NEW}
    assert len(world.ledgers()) == 1


@pytest.mark.parametrize(
    "outdated",
    [{"feature_level": OLD}, {"name": "old"}, {"client_urls": ("http://old:2379",)}],
)
def test_member_corrects_attributes_that_its_previous_process_published_late(outdated):
    world = MixedReleaseWorld(NEW, NEW, OLD)
    leader = world.lead()
    world.settle()
    current = leader.cluster.member(2)
    old = attrs.evolve(current, **outdated)
    late = encode_publish_request(
        2, old.name, old.client_urls, old.directory_id, old.feature_level
    )
    results = world.submit(leader, lambda run: run.node.propose("cluster", late))
    world.until(lambda: results)
    assert results[0].value == old
    world.until(lambda: leader.cluster.member(2) == current)
    index = leader.node.applied_index
    world.run(2.0)
    applied = world.cluster.invariants.applied
    assert not [at for at in applied if at > index and b"publish" in applied[at][1]]


def test_members_can_be_downgraded_until_all_have_been_upgraded():
    world = MixedReleaseWorld(NEW, NEW, OLD, snapshot_count=5)
    leader = world.lead()
    for number in range(20):
        world.put(leader, "/k", str(number))
    for member_id in (1, 2):
        world.install(member_id, OLD)
    world.install(3, NEW)
    world.put(world.lead(), "/k", "after")
    world.settle()
    assert world.level() == {OLD}


def test_all_members_reject_a_forwarded_request_that_needs_a_higher_feature_level():
    world = MixedReleaseWorld(NEW, OLD, NEW)
    world.lead()
    rejected = world.write(world.member(2), "line")
    assert rejected.value.code == 300
    world.settle()
    assert world.ledgers() == {b"[{}, 0]"}


def test_old_release_reads_a_new_releases_snapshot_before_the_feature_level_rises():
    world = MixedReleaseWorld(NEW, NEW, OLD, snapshot_count=5, catchup_entries=0)
    world.lead()
    world.stop(3)
    for number in range(30):
        world.put(world.lead(), f"/k{number}", "v")
    world.start(3, OLD)
    run = world.member(3)
    world.settle()
    assert run.restored_index > 20
    assert world.level() == {OLD}


@pytest.mark.parametrize("way", ["entries", "snapshot"])
def test_old_release_exits_without_losing_data_when_the_feature_level_rises(way):
    tuning = {"snapshot_count": 5, "catchup_entries": 0} if way == "snapshot" else {}
    world = MixedReleaseWorld(NEW, NEW, NEW, **tuning)
    world.until(world.cluster.leader)
    # A member announces support for the new level, and is down when it is raised.
    runs = world.cluster.serving
    world.until(
        lambda: any(
            len(run.cluster.members()) == 3
            and run.cluster.supported_feature_level == NEW > run.cluster.feature_level
            for run in runs()
        )
    )
    away = next(run.member_id for run in runs() if not run.node.is_leader)
    world.stop(away)
    leader = world.wait_for_new_level()
    for number in range(20):
        world.put(leader, f"/k{number}", "v")
        world.write(leader, str(number))
    for _ in range(2):  # it exits on every start
        world.start(away, OLD)
        world.expect_exit()
        world.stop(away)
    world.put(leader, "/k", "without it")
    world.start(away, NEW)
    run = world.member(away)
    world.settle()
    assert len(world.ledgers()) == 1
    assert run.ledger.lines["19"]
    assert bool(run.restored_index) is (way == "snapshot")


@pytest.mark.parametrize("count", [5, 10_000])
def test_old_release_refuses_to_start_on_data_with_a_higher_feature_level(count):
    """The member learns the level from its own snapshot or log, without any peers."""
    world = MixedReleaseWorld(NEW, NEW, NEW, snapshot_count=count)
    leader = world.wait_for_new_level()
    for number in range(20):
        world.write(leader, str(number))
    world.settle()
    for member_id in (1, 2, 3):
        world.stop(member_id)
    world.start(1, OLD)
    world.expect_exit()
    world.stop(1)
    for member_id in (1, 2, 3):
        world.start(member_id, NEW)
    world.write(world.lead(), "on it goes")
    world.settle()
    assert len(world.ledgers()) == 1


def an_old_leader_finds_the_raise(seed):
    """Restart an old release with an uncommitted level raise. Return whether it led."""
    world = MixedReleaseWorld(NEW, NEW, NEW, seed=seed)

    def has_raise(run):
        log = run.core.log
        last = log.entries[-1].data if log.entries else b""
        return log.stable == log.last and last.endswith(
            encode_feature_level_request(NEW)
        )

    def stored():
        followers = [run for run in world.cluster.serving() if not run.node.is_leader]
        return all(map(has_raise, followers)) and followers

    old, other = (run.member_id for run in world.until(stored))
    assert max(world.level()) < NEW
    for member_id in (1, 2, 3):
        world.stop(member_id)
    leaders = set()
    world.cluster.observer = lambda run: leaders.add(
        run.ready and run.node.is_leader and run.member_id
    )
    world.start(old, OLD)
    world.start(other, NEW)
    world.expect_exit()
    world.stop(old)
    for member_id in {1, 2, 3} - {other}:
        world.start(member_id, NEW)
    world.wait_for_new_level()
    world.settle()
    return old in leaders


def test_old_release_leader_commits_a_new_feature_level_but_exits_before_applying_it():
    assert any(an_old_leader_finds_the_raise(str(seed)) for seed in range(SEEDS_MAX))


def add_learner(world, member_id):
    change = ConfigChange(
        ConfigChangeKind.ADD_LEARNER, member_id, encode_record(record_of(member_id))
    )
    results = world.submit(world.lead(), lambda run: run.node.reconfigure(change))
    world.until(lambda: results)
    return world.cluster.add_machine(member_id)


def test_old_release_cannot_join_a_cluster_with_a_higher_feature_level():
    world = MixedReleaseWorld(NEW, NEW, NEW)
    world.wait_for_new_level()
    add_learner(world, 4)
    world.cluster.failed = lambda run, error: world.cluster.problems.append(error)
    world.start(4, OLD)
    world.expect_exit(
        ConfigError, f"initial-cluster: .* level {NEW}, .* install a newer"
    )
    world.stop(4)
    world.start(4, NEW)
    world.until(lambda: 4 in world.lead().membership().voters)
    world.settle()
    assert len(world.ledgers()) == 1


def test_feature_level_is_not_raised_while_an_added_member_has_not_started_yet():
    world = MixedReleaseWorld(NEW, NEW, OLD)
    add_learner(world, 4)
    world.install(3, NEW)
    world.run(5.0)
    assert max(world.level()) < NEW
    world.start(4, NEW)
    world.until(lambda: world.level() == {NEW})


@pytest.mark.parametrize("count", [5, 10_000])
def test_forced_new_cluster_keeps_its_feature_level(count):
    world = MixedReleaseWorld(NEW, NEW, NEW, snapshot_count=count)
    leader = world.wait_for_new_level()
    for number in range(20):
        world.write(leader, str(number))
    world.settle()
    for machine in list(world.cluster.machines.values()):
        if machine is not leader.machine:
            world.cluster.destroy(machine)
    clusters = []
    world.cluster.branched = clusters.append
    leader.machine.feature_level_max = OLD
    world.cluster.force(leader.machine)
    world.expect_exit()
    (cluster,) = clusters
    (machine,) = cluster.machines.values()
    cluster.restarts = False
    cluster.kill(machine)
    assert machine.forced
    machine.feature_level_max = NEW
    cluster.start(machine)
    world.until(lambda: cluster.leader() and cluster.leader().ready)
    (run,) = cluster.serving()
    assert run.cluster.feature_level == NEW
    assert "first" in run.ledger.lines
