"""Helpers that ``test_raft_rules.py`` shares with other tests."""

from kvd.errors import Unavailable
from kvd.raft.core import Raft
from kvd.store.v2.commands import Op
from tests.simulator.member import Factories

from .world import World


def leader_dies_before_it_commits():
    """Check that a dead leader's replicated entries are applied without new writes."""
    world = World(3)
    leader = world.lead()
    world.settle()
    world.cluster.restarts = False
    others = world.others(leader)
    logs = [world.cluster.invariants.logs[run.member_id] for run in others]
    last = logs[0].last
    for run in others:  # the acknowledgments arrive too late
        world.network.link(run.member_id, leader.member_id).seconds = 1.0
    world.begin(leader, Op.SET, "/k", "v")
    world.until(lambda: all(log.last > last for log in logs))
    world.cluster.kill(leader.machine)
    world.until(lambda: all(world.value(run, "/k") == "v" for run in others), 5.0)


def _ring(network):
    for one in range(1, 6):
        for other in range(1, 6):
            if (one - other) % 5 in {2, 3}:
                network.isolate([one], [other])


def _only_out(network):
    for other in range(2, 6):
        network.cut(other, 1)


def partial_connectivity(cut, first):
    """Cut links while ``first`` leads, and check that a stable leader emerges."""
    world = World(5)
    leader = world.lead()
    if leader.member_id != first:
        world.submit(leader, lambda run: run.node.transfer_leadership(first))
        leader = world.lead(among=[first])
    world.settle()
    cut(world.network)
    world.run(6.0)
    leader = world.lead()
    world.put(leader, "/k", "reached")
    term = leader.raft.term
    world.run(10.0)
    assert world.cluster.leader() is leader
    assert leader.raft.term == term
    world.put(leader, "/k", "kept")


def core_breaks():
    class Broken(RuntimeError):
        pass

    class Clumsy(Raft):
        broken = 0

        def report_applied(self, index):
            if Clumsy.broken == self.status().member_id:
                raise Broken("half done")
            super().report_applied(index)

    world = World(3, factories=Factories(raft=Clumsy))
    leader = world.lead()
    world.put(leader, "/k", "before")
    failed = []
    world.cluster.failed = lambda run, error: failed.append((run, error))
    Clumsy.broken = leader.member_id
    response = world.begin(leader, Op.SET, "/k", "after")
    world.until(lambda: failed)
    assert failed[0][0] is leader
    assert isinstance(failed[0][1], Broken)
    Clumsy.broken = 0
    applied = leader.node.applied_index
    sent = world.network.counts.delivered
    world.until(lambda: response)
    assert isinstance(response[0], Unavailable)
    assert response[0].may_take_effect
    # The failed member applies nothing more, and another member takes over.
    other = world.lead(among=[run.member_id for run in world.others(leader)])
    assert world.put(other, "/k", "later").node.value == "later"
    assert leader.node.applied_index == applied
    assert world.network.counts.delivered > sent
    assert len(failed) == 1
