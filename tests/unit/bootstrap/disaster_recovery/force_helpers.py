"""Data directories and backups on which to force a new cluster."""

import os

import attrs
from twisted.internet.defer import Deferred

from kvd.bootstrap.disaster_recovery.force import force_new_cluster
from kvd.bootstrap.identity import bootstrap_log
from kvd.config import Config
from kvd.features.backup.directory.data_dir_copy import back_up
from kvd.raft.messages import (
    ConfigChange,
    ConfigChangeKind,
    Configuration,
    HardState,
    SnapshotMeta,
)
from kvd.replica.storage.data_dir import Identity, StorageSettings
from kvd.replica.storage.open import OpenedStorage
from kvd.store.membership.codec import (
    encode_record,
)
from kvd.store.membership.feature_level import NEWEST
from kvd.store.membership.members import MemberRecord
from tests.unit.replica.apply.conftest import NOW, Machines
from tests.unit.replica.storage.fakes import (
    IDENTITY,
    StorageFixture,
    entry,
)
from tests.unit.server.harness import (
    CONFIG,
)

ME = IDENTITY.member_id

BACKUP = Identity(0x1234, 0x5678)
RESTORED = attrs.evolve(CONFIG, data_dir="/backup", force_new_cluster=True)


def back_up_member(harness, directory="/backup"):
    steps = back_up(
        harness.disk,
        member=StorageSettings(data_dir="/data"),
        backup=StorageSettings(data_dir=directory),
        identity=BACKUP,
        random_bytes=os.urandom,
        pause=lambda _: None,
    )
    return list(steps)


def three_member_records():
    urls = {ME: "http://127.0.0.1:2380", 2: "http://10.0.0.2:2380", 3: "http://c:1"}
    return [MemberRecord(id_, f"m{id_:x}", (url,), ()) for id_, url in urls.items()]


def bootstrapped_storage(*, snapshot=False):
    """Return the storage of one of three members, with two uncommitted entries."""
    machine = StorageFixture().open()
    state, entries = bootstrap_log(three_member_records())
    machine.save(state, entries)
    machine.save(HardState(term=2, vote=2, commit=5), [entry(4, 2), entry(5, 2)])
    if snapshot:
        machines = Machines()
        for member in three_member_records():
            change = ConfigChange(
                ConfigChangeKind.ADD_VOTER, member.member_id, encode_record(member)
            )
            machines.change(change)
        meta = SnapshotMeta(3, 1, Configuration(frozenset({ME, 2, 3})))
        machine.write_snapshot(meta, b"".join(machines.applier.snapshot()))
    machine.save(None, [entry(6, 2), entry(7, 2)])
    return machine


def forced(machine, time_ns=NOW, *, feature_level_max=NEWEST, **options):
    opened = OpenedStorage(machine.persistence, machine.recovered)
    identity = machine.recovered.identity
    config = Config(data_dir=machine.settings.data_dir, **options)
    return machine.do(
        Deferred.fromCoroutine(
            force_new_cluster(
                opened,
                identity,
                config,
                time_ns=time_ns,
                feature_level_max=feature_level_max,
            )
        )
    )
