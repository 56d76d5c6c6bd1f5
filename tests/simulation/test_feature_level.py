"""Members of two releases side by side; the newer one has a machine that the older lacks."""

import pytest

from kvd.errors import ConfigError, Unavailable, UnavailableReason, UpgradeRequired
from kvd.raft.messages import ChangeKind, ConfigChange
from kvd.store.membership.codec import encode_level, encode_record
from tests.simulator.ledger import NEW, OLD
from tests.simulator.simulated_member import record_of

from .world import World


class Mixed(World):
    """``releases``: of the members, in the order of their ids."""

    def __init__(self, *releases, **sizes):
        super().__init__(len(releases), **sizes)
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
        """Another release, and wait until clients are served with it."""
        self.stop(member_id)
        self.start(member_id, level)
        run = self.member(member_id)
        self.until(lambda: run.node.status().ready_to_serve)
        return run

    def is_refused(self, error=UpgradeRequired, why=f"level {NEW}, .* install a newer"):
        """A member stops for this reason, and its process is gone."""
        with pytest.raises(error, match=why):
            self.run(30.0)
        self.cluster.problems.clear()

    def level(self):
        return {run.cluster.feature_level for run in self.cluster.serving()}

    def write(self, run, line):
        """To the new machine; the answer or the error."""
        answers = self.ask(run, lambda run: run.node.propose("ledger", line.encode()))
        self.until(lambda: answers)
        return answers[0]

    def set_feature_level(self):
        """The leader, at the new level, with a line that only the new release can read."""
        self.until(lambda: self.level() == {NEW})
        leader = self.lead()
        self.write(leader, "first")
        return leader

    def ledgers(self):
        return {run.ledger.state() for run in self.cluster.serving()}


def test_a_rolling_upgrade_brings_the_new_machine_with_the_last_member():
    world = Mixed(OLD, OLD, OLD)
    world.put(world.lead(), "/k", "1")
    for member_id in (1, 2, 3):
        world.settle()
        assert world.level() == {OLD}
        run = world.install(member_id, NEW)
        world.put(run, "/k", str(member_id))
        if member_id < 3:
            refused = world.write(run, "too early")
            assert isinstance(refused, Unavailable)
            assert refused.reason is UnavailableReason.FEATURE_LEVEL
            assert not refused.may_take_effect
    # Who is ready to serve finds it there.
    assert world.write(run, "first").value
    world.settle()
    assert world.level() == {NEW}
    assert len(world.ledgers()) == 1


def test_before_the_last_one_each_can_go_back():
    world = Mixed(NEW, NEW, OLD, snapshot_count=5)
    leader = world.lead()
    for number in range(20):
        world.put(leader, "/k", str(number))
    for member_id in (1, 2):
        world.install(member_id, OLD)
    world.install(3, NEW)
    world.put(world.lead(), "/k", "after")
    world.settle()
    assert world.level() == {OLD}


def test_what_an_old_member_passes_on_is_refused_by_all():
    world = Mixed(NEW, OLD, NEW)
    world.lead()
    refused = world.write(world.member(2), "line")
    assert refused.value.code == 300
    world.settle()
    assert world.ledgers() == {b"[{}, 0]"}


def test_a_snapshot_of_a_new_member_below_the_raise_is_read_by_an_old_one():
    world = Mixed(NEW, NEW, OLD, snapshot_count=5, catchup_entries=0)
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
def test_a_straggler_of_the_old_release_stops_and_loses_nothing(way):
    sizes = {"snapshot_count": 5, "catchup_entries": 0} if way == "snapshot" else {}
    world = Mixed(NEW, NEW, NEW, **sizes)
    world.until(world.cluster.leader)
    # It told that it can apply the new level, and is away when that comes.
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
    leader = world.set_feature_level()
    for number in range(20):
        world.put(leader, f"/k{number}", "v")
        world.write(leader, str(number))
    for _ in range(2):  # each time that it is started
        world.start(away, OLD)
        world.is_refused()
        world.stop(away)
    world.put(leader, "/k", "without it")
    world.start(away, NEW)
    run = world.member(away)
    world.settle()
    assert len(world.ledgers()) == 1
    assert run.ledger.lines["19"]
    assert bool(run.restored_index) is (way == "snapshot")


@pytest.mark.parametrize("count", [5, 10_000])
def test_a_member_at_the_new_level_does_not_start_with_the_old_release(count):
    """Its own snapshot or log says so, without a word of the others."""
    world = Mixed(NEW, NEW, NEW, snapshot_count=count)
    leader = world.set_feature_level()
    for number in range(20):
        world.write(leader, str(number))
    world.settle()
    for member_id in (1, 2, 3):
        world.stop(member_id)
    world.start(1, OLD)
    world.is_refused()
    world.stop(1)
    for member_id in (1, 2, 3):
        world.start(member_id, NEW)
    world.write(world.lead(), "on it goes")
    world.settle()
    assert len(world.ledgers()) == 1


def an_old_leader_finds_the_raise(seed):
    """A raise in its log that no member knows to be committed; false if it did not lead."""
    world = Mixed(NEW, NEW, NEW, seed=seed)

    def has_raise(run):
        log = run.core.log
        last = log.entries[-1].data if log.entries else b""
        return log.stable == log.last and last.endswith(encode_level(NEW))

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
    world.is_refused()
    world.stop(old)
    for member_id in {1, 2, 3} - {other}:
        world.start(member_id, NEW)
    world.set_feature_level()
    world.settle()
    return old in leaders


def test_an_old_leader_commits_the_raise_and_stops_before_it():
    assert any(an_old_leader_finds_the_raise(str(seed)) for seed in range(20))


def add_learner(world, member_id):
    change = ConfigChange(
        ChangeKind.ADD_LEARNER, member_id, encode_record(record_of(member_id))
    )
    answers = world.ask(world.lead(), lambda run: run.node.reconfigure(change))
    world.until(lambda: answers)
    return world.cluster.add_machine(member_id)


def test_an_old_release_does_not_join_a_cluster_at_the_new_level():
    world = Mixed(NEW, NEW, NEW)
    world.set_feature_level()
    add_learner(world, 4)
    world.cluster.failed = lambda run, error: world.cluster.problems.append(error)
    world.start(4, OLD)
    world.is_refused(
        ConfigError, f"initial-cluster: .* level {NEW}, .* install a newer"
    )
    world.stop(4)
    world.start(4, NEW)
    world.until(lambda: 4 in world.lead().membership().voters)
    world.settle()
    assert len(world.ledgers()) == 1


def test_a_new_member_that_has_not_started_holds_the_level_up():
    world = Mixed(NEW, NEW, OLD)
    add_learner(world, 4)
    world.install(3, NEW)
    world.run(5.0)
    assert max(world.level()) < NEW
    world.start(4, NEW)
    world.until(lambda: world.level() == {NEW})


@pytest.mark.parametrize("count", [5, 10_000])
def test_a_cluster_by_force_keeps_its_level(count):
    world = Mixed(NEW, NEW, NEW, snapshot_count=count)
    leader = world.set_feature_level()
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
    world.is_refused()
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
