"""Mutation tests for bootstrapping and joining, which the simulator must detect."""

import zlib

import attrs
import pytest

from kvd.bootstrap import start
from kvd.bootstrap.join import ClusterJoiner
from kvd.replica.storage.directory_identity import DirectoryIdentity
from kvd.store.membership.directory_ids import InitialMembers
from tests.simulator.cluster import CheckedCluster
from tests.simulator.invariants import Violated
from tests.simulator.member import Factories
from tests.simulator.scenarios.mutants_helpers import expect


@pytest.mark.exhaustive
def test_simulator_finds_bootstrap_entries_that_differ_between_members(monkeypatch):
    """Each member's configuration has different names, so their logs diverge."""
    initial_members = start.initial_member_records

    def with_names(config, member_id_of):
        return tuple(
            # The name itself would mark the member as having run, which fails earlier.
            attrs.evolve(record, cluster_size=zlib.crc32(name.encode()))
            for record, (name, _) in zip(
                initial_members(config, member_id_of),
                config.initial_cluster,
                strict=True,
            )
        )

    monkeypatch.setattr(start, "initial_member_records", with_names)
    expect("log matching: . has another entry 1", faults=("kill",))


@pytest.mark.exhaustive
def test_simulator_finds_restart_of_a_joined_member_rejected_as_a_duplicate_join(
    monkeypatch,
):
    find_own = ClusterJoiner._find_own_member

    async def compare(self, facts):
        started, self._stored_identity = self._stored_identity, None
        unpublished = [
            attrs.evolve(member, name="", client_urls=()) for member in facts.members
        ]
        try:
            return await find_own(self, attrs.evolve(facts, members=tuple(unpublished)))
        finally:
            self._stored_identity = started

    monkeypatch.setattr(ClusterJoiner, "_find_own_member", compare)
    expect(
        "a member that had joined was refused",
        faults=("reconfigure", "replace", "while_booting", "while_restoring"),
    )


class _ClonedDataDir:
    """A buggy persistence that keeps the directory ID of a cloned machine image."""

    def __init__(self, inner):
        self._inner = inner

    def __getattr__(self, name):
        return getattr(self._inner, name)

    def directory_identity(self):
        def known(directory):
            if directory.initial_members.directory_ids:
                return directory
            own = dict.fromkeys((1, 2, 3), directory.directory_id)
            return DirectoryIdentity(directory.directory_id, InitialMembers(own))

        return self._inner.directory_identity().addCallback(known)

    reset_directory_identity = directory_identity


def clone_loses_its_disk(factories=None):
    """Its only reachable peer has bootstrapped, but has never heard from a leader."""
    cluster = CheckedCluster("clones", 3, factories=factories)
    cluster.start_all_from_one_image()
    assert cluster.run_while(lambda: len(cluster.serving()) < 3, 15.0)
    cluster.network.isolate([3], [1, 2])
    cluster.run(5.0)
    cluster.destroy(cluster.machines[1])
    cluster.lose_disk(cluster.machines[2])
    cluster.heal()
    cluster.run(10.0)


def test_scenario_finds_initial_members_that_share_a_cloned_data_directory_id():
    clone_loses_its_disk()
    with pytest.raises(Violated, match=r"has forgotten all|election safety"):
        clone_loses_its_disk(Factories(persistence=_ClonedDataDir))
