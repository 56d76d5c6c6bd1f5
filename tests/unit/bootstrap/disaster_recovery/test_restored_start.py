"""The first start on a restored directory, on the storage alone."""

import pytest
from twisted.internet.defer import Deferred

from kvd.bootstrap.disaster_recovery.force import read_membership
from kvd.bootstrap.disaster_recovery.high_water import HighWaterMark
from kvd.bootstrap.disaster_recovery.restored import save_own_bump
from kvd.config import Config
from kvd.features.backup.archive.replay import ReplayedState
from kvd.features.backup.restore.load import LoadedBackup, create_data_dir
from kvd.features.backup.restore.new_cluster import NewCluster
from kvd.replica.storage.open import OpenedStorage
from kvd.store.membership.feature_level import NEWEST
from kvd.testing import InMemoryMember
from tests.unit.bootstrap.disaster_recovery.force_helpers import forced
from tests.unit.replica.apply.conftest import NOW
from tests.unit.replica.storage.fakes import DATA_DIR, StorageFixture

MEMBERS = {name: (f"http://{name}:2380",) for name in "abc"}


@pytest.fixture(scope="module")
def backup():
    with InMemoryMember() as member:
        return list(member._host.parts.applier.snapshot())


def restored_storage(backup, members):
    machine, state = StorageFixture(), ReplayedState()
    state.load_snapshot(backup)
    create_data_dir(
        LoadedBackup(state, HighWaterMark(), "a test"),
        machine.settings,
        cluster=NewCluster.from_token("a", members, "token"),
        disk=machine.disk,
    )
    return machine.open()


def start_with_peers(machine):
    async def start():
        opened = OpenedStorage(machine.persistence, machine.recovered)
        cluster = await read_membership(opened, NEWEST)
        member_id = machine.recovered.identity.member_id
        await save_own_bump(opened, member_id, cluster, Config(), time_ns=NOW)

    machine.do(Deferred.fromCoroutine(start()))


@pytest.mark.parametrize(
    ("members", "start"),
    [({}, forced), (MEMBERS, start_with_peers)],
    ids=["alone", "with peers"],
)
def test_start_that_crashed_after_its_bump_does_not_bump_again(backup, members, start):
    machine, path = restored_storage(backup, members), f"{DATA_DIR}/member/identity"
    marked_as_restored = bytes(machine.bytes_of(path))
    start(machine)
    machine.set_bytes(path, marked_as_restored)
    interrupted = machine.reopen().recovered
    assert interrupted.is_restored
    start(machine)
    recovered = machine.reopen().recovered
    assert (recovered.entries, recovered.is_restored) == (interrupted.entries, False)


def test_restore_does_not_advise_stopping_the_old_members(backup, log_lines):
    """The restored cluster has a new ID, and may be a drill beside them."""
    forced(restored_storage(backup, {}))
    assert any("restore: the only member is now" in line for line in log_lines)
    assert not any("force-new-cluster" in line for line in log_lines)


def test_restore_does_not_use_up_the_next_force_new_cluster(backup):
    machine = restored_storage(backup, {})
    forced(machine)
    assert not machine.do(machine.persistence.has_forced_start())
