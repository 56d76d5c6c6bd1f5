"""Read replicas on complete members: what they serve, and what they never affect."""

import pytest
from twisted.internet.defer import succeed
from twisted.logger import capturedLogs, formatEvent

from kvd.errors import Unavailable
from kvd.replica.node.node import Node
from tests.simulator.operators import Operator
from tests.simulator.scenarios.mutants_helpers import expect
from tests.simulator.scenarios.scenario import Scenario

REPLICA = 4


def scenario_with_replicas(count=1, **tuning):
    scenario = Scenario(3, **tuning)
    scenario.level()
    operator = Operator(scenario.cluster, scenario.machine(1).random)
    for member_id in range(REPLICA, REPLICA + count):
        operator.add_read_replica()
        scenario.until(
            lambda id_=member_id: scenario.lead().cluster.is_read_replica(id_)
        )
    scenario.settle()
    return scenario


def test_read_replica_forwards_writes_and_serves_linearizable_reads_and_watches():
    scenario = scenario_with_replicas()
    replica, leader = scenario.member(REPLICA), scenario.lead()
    events = scenario.watch(replica, 0)
    scenario.put(replica, "/k", "forwarded")
    replica.process.pause()
    scenario.put(leader, "/k", "newest")
    replica.process.resume()
    assert scenario.read(replica, "/k").node.value == "newest"
    assert [event.node.value for event in events] == ["forwarded", "newest"]


def test_leader_with_only_read_replicas_can_neither_read_nor_write():
    scenario = scenario_with_replicas(2)
    leader, replica = scenario.lead(), scenario.member(REPLICA)
    scenario.put(leader, "/k", "v")
    scenario.isolate(leader.member_id, REPLICA, REPLICA + 1)
    with pytest.raises(Unavailable):
        scenario.read(replica, "/k")
    with pytest.raises(Unavailable):
        scenario.put(replica, "/k", "lost")
    assert not leader.node.is_leader
    assert not replica.node.is_leader


def test_two_voters_keep_their_quorum_when_all_read_replicas_are_down():
    scenario = scenario_with_replicas(3)
    leader = scenario.lead()
    follower = min({1, 2, 3} - {leader.member_id})
    scenario.isolate(follower, REPLICA, REPLICA + 1, REPLICA + 2)
    scenario.run(3)
    scenario.put(leader, "/k", "v")
    assert scenario.read(leader, "/k").node.value == "v"


@pytest.mark.parametrize("fault", ["slow disk", "paused process"])
def test_slow_read_replica_delays_no_write_and_catches_up_afterward(fault):
    scenario = scenario_with_replicas(snapshot_count=40)
    replica, leader = scenario.member(REPLICA), scenario.lead()

    def seconds_for_writes():
        started = scenario.virtual_time.now
        for number in range(100):
            scenario.put(leader, "/k", str(number))
        return scenario.virtual_time.now - started

    usual = seconds_for_writes()
    if fault == "slow disk":
        replica.machine.disk.job_seconds = 2 * usual
    else:
        replica.process.pause()
    assert seconds_for_writes() < 1.2 * usual
    assert replica.raft.log.stable <= leader.node.applied_index - 100
    replica.machine.disk.job_seconds = 0.001
    replica.process.resume()
    scenario.settle()


def test_read_replica_that_restarts_without_its_option_warns_and_keeps_its_role():
    scenario = scenario_with_replicas()
    machine = scenario.machine(REPLICA)
    machine.is_read_replica, machine.options = False, None
    with capturedLogs() as events:
        scenario.cluster.kill(machine)
        scenario.member(REPLICA)
        scenario.run(3)
    assert any("is a read replica, despite" in formatEvent(it) for it in events)
    assert scenario.lead().raft.configuration.voters == {1, 2, 3}


@pytest.mark.exhaustive
def test_simulator_finds_a_read_replica_that_skips_the_read_index(monkeypatch):
    read_index = Node.read_index

    def local_on_replicas(self, timing=None):
        if self._settings.is_read_replica:
            return succeed(self.applied_index)
        return read_index(self, timing)

    monkeypatch.setattr(Node, "read_index", local_on_replicas)
    expect(
        "stale read|had been answered|linearizable",
        faults=("partition", "delay"),
        think_seconds=0.04,
        has_replica=True,
        v3=False,
    )
