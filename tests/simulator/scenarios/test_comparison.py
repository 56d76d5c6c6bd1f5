"""A member with corrupt state stops itself, and the rest of the cluster continues."""

import pytest

from kvd.errors import StateDiverged, StorageError
from kvd.raft.messages import ConfigChange, ConfigChangeKind

from .world import World


@pytest.mark.parametrize("which", ["leader", "follower"])
def test_bit_flip_in_memory_stops_the_member_permanently(which):
    world = World(3, state_check_seconds=1.0, snapshot_count=25)
    leader = world.lead()
    for number in range(40):
        world.put(leader, f"/k{number}", str(number))
    odd = leader if which == "leader" else world.others(leader)[0]
    root = odd.v2._store.root
    node = bytearray(root.get("k7"))
    node[-1] ^= 1
    root.put("k7", bytes(node))
    assert world.value(odd, "/k7") == "6"
    with pytest.raises(
        StateDiverged, match="2 of 3 voting members agree on a different checksum"
    ):
        world.run(10.0)
    world.cluster.problems.clear()
    machine = odd.machine
    machine.storage_may_fail = True
    world.cluster.kill(machine)
    world.run(10.0)
    assert machine.run is None or not machine.run.ready, "the member keeps restarting"
    rest = world.lead()
    world.put(rest, "/after", "it")
    assert world.read(rest, "/k7").node.value == "7"
    # Recover by removing the quarantined member from the cluster.
    machine.removed = True
    remove = ConfigChange(ConfigChangeKind.REMOVE, machine.member_id)
    responses = world.submit(rest, lambda run: run.node.reconfigure(remove))
    world.until(lambda: responses)
    assert len(rest.membership().voters) == 2
    world.run(10.0)
    world.settle()


def test_restart_on_quarantined_data_directory_reports_the_reason():
    world = World(3, state_check_seconds=1.0)
    leader = world.lead()
    world.put(leader, "/a", "1")
    odd = world.others(leader)[0]
    odd.v2._store.root.created ^= 4
    with pytest.raises(StateDiverged):
        world.run(10.0)
    world.cluster.problems.clear()
    world.cluster.restarts = False
    world.cluster.kill(odd.machine)
    world.cluster.start(odd.machine)
    with pytest.raises(StorageError, match="member/quarantine: this member's data at"):
        world.run(5.0)
