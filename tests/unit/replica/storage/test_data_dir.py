"""The locks and identity files of a data directory."""

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.errors import StorageError
from kvd.replica.storage.data_dir import (
    DataDir,
    Identity,
    StorageSettings,
    decode_identity,
    encode_identity,
    storage_error_from,
)
from kvd.replica.storage.directory_identity import (
    DirectoryIdentity,
    decode_directory_identity,
    encode_directory_identity,
)
from kvd.store.membership.directory_ids import InitialMembers
from tests.unit.replica.storage.fakes import (
    IDENTITY,
    FakeDisk,
    StorageFixture,
    entries,
    state,
)

IDS = st.integers(0, 2**64 - 1)


def test_data_dir_lock_excludes_a_second_process():
    machine = StorageFixture().open()
    with pytest.raises(StorageError) as caught:
        StorageFixture(machine.disk).open()
    assert caught.value.path == "/data/lock"
    assert "the directory is in use by another kvd (process 4242)" in str(caught.value)
    # The first process is unaffected, and releases the lock when it closes.
    machine.save(state(), entries(1, 1))
    machine.close()
    other = StorageFixture(machine.disk).open()
    assert len(other.recovered.entries) == 1


def test_separate_wal_directory_is_also_locked():
    machine = StorageFixture(wal_dir="/log").open()
    machine.save(state(), entries(1, 1))
    assert machine.disk.list("/log") == [f"{0:016x}-{1:016x}.wal", "lock"]
    machine.disk.inode("/log/lock").data.clear()
    settings = StorageSettings(data_dir="/other", wal_dir="/log")
    data_dir = DataDir(machine.disk, settings)
    with pytest.raises(StorageError) as caught:
        data_dir.open()
    assert str(caught.value) == "/log/lock: the directory is in use by another kvd"
    data_dir.release_locks()
    machine.reopen()
    assert len(machine.recovered.entries) == 1


def test_quarantined_data_dir_is_rejected_by_startup_and_backup():
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 3))
    machine.do(machine.persistence.quarantine("the state at log index 3 is wrong"))
    machine.close()
    path = "/data/member/quarantine"
    for use in (machine.open, DataDir(machine.disk, machine.settings).peek_identity):
        with pytest.raises(StorageError, match="log index 3 is wrong; move") as e:
            use()
        assert e.value.path == path
    machine.disk.remove(path)
    machine.reopen()
    assert len(machine.recovered.entries) == 3


def test_leftover_temporary_identity_file_is_overwritten():
    disk = FakeDisk()
    data_dir = DataDir(disk, StorageSettings(data_dir="/data"))
    assert data_dir.open() is None
    disk.create(data_dir.identity_path + ".tmp")
    data_dir.write_identity(Identity(3, 4))
    data_dir.release_locks()
    assert data_dir.open() == Identity(3, 4)


def test_saved_discovery_registration_does_not_match_a_different_discovery_url():
    disk = FakeDisk()
    data_dir = DataDir(disk, StorageSettings(data_dir="/data"))
    data_dir.open()
    assert not data_dir.has_discovery_registration("1 at x")
    data_dir.write_discovery_registration("2 at x")
    assert not data_dir.has_discovery_registration("1 at x")
    disk.create(data_dir.discovery_path + ".tmp")
    data_dir.write_discovery_registration("1 at x")
    assert data_dir.has_discovery_registration("1 at x")
    for other in ("1 at ", "1 at xx", "1 at y", ""):
        assert not data_dir.has_discovery_registration(other)
    # The format is specified in docs/design/disk-format.rst.
    data = bytes(disk.inode("/data/member/discovery").data)
    assert data == b"kvd 1\nregistered 1 at x\n"
    data_dir.release_locks()
    assert data_dir.open() is None  # The directory still has no identity.


def test_discovery_registration_survives_a_restart_before_initialization():
    machine = StorageFixture()
    assert machine.recover().identity is None
    assert not machine.do(machine.persistence.has_discovery_registration("1 at x"))
    machine.do(machine.persistence.record_discovery_registration("1 at x"))
    machine.disk.restart()
    assert machine.recover().identity is None
    assert machine.do(machine.persistence.has_discovery_registration("1 at x"))


@given(member=IDS, cluster=IDS)
def test_identity_file_round_trips(member, cluster):
    identity = Identity(member_id=member, cluster_id=cluster)
    assert decode_identity(encode_identity(identity)) == (identity, None)
    old = Identity(member_id=cluster, cluster_id=member)
    assert decode_identity(encode_identity(identity, old)) == (identity, old)


def test_data_dir_stays_marked_as_a_backup_until_the_marker_is_explicitly_cleared():
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 1))
    machine.close()
    path = "/data/member/identity"
    old = Identity(3, 4)
    machine.set_bytes(path, encode_identity(IDENTITY, old))
    assert machine.recover().copy_marker == old
    machine.save(state(), entries(2, 2))
    machine.do(machine.persistence.clear_copy_marker())
    assert bytes(machine.bytes_of(path)) == encode_identity(IDENTITY)
    machine.close()
    found = machine.recover()
    assert (found.identity, found.copy_marker) == (IDENTITY, None)
    assert len(found.entries) == 2


def test_identity_file_has_the_documented_format():
    assert encode_identity(IDENTITY) == (
        b"kvd 1\nmember 8e9e05c52164694d\ncluster cdf818194e3a8c32\ncrc32 68d1cc45\n"
    )
    assert encode_identity(Identity(0x1234, 0x5678), IDENTITY) == (
        b"kvd 1\nmember 1234\ncluster 5678\n"
        b"backup of 8e9e05c52164694d cdf818194e3a8c32\ncrc32 45361202\n"
    )


@given(data=st.binary(max_size=80), at=st.integers(0, 60), byte=st.integers(0, 255))
def test_corrupt_identity_file_is_rejected(data, at, byte):
    with pytest.raises(ValueError):
        decode_identity(data)
    good = encode_identity(Identity(member_id=77, cluster_id=1 << 60))
    bad = bytearray(good)
    bad[at % len(bad)] = byte
    if bad != good:
        with pytest.raises(ValueError):
            decode_identity(bytes(bad))
    good = encode_identity(IDENTITY, Identity(5, 6))
    for line in (b"backup of 5", b"backup of 5 6 7", b"backup of 5 x", b"backup"):
        with pytest.raises(ValueError):
            decode_identity(good.replace(b"backup of 5 6", line))


def test_storage_error_includes_the_path_of_the_os_error():
    assert (
        str(storage_error_from(OSError(2, "No such file", "/x"))) == "/x: No such file"
    )
    assert str(storage_error_from(OSError("odd"), "/y")) == "/y: odd"
    assert str(storage_error_from(OSError())) == "failed"


def test_data_directory_id_is_persistent_and_unique():
    machine = StorageFixture().open()
    identity = machine.do(machine.persistence.directory_identity())
    assert identity.directory_id
    assert identity.initial_members == InitialMembers({})
    initial_members = InitialMembers({3: identity.directory_id, 9: 0xAB}, 4)
    machine.do(machine.persistence.save_initial_members(initial_members))
    machine.reopen()
    again = machine.do(machine.persistence.directory_identity())
    assert again == DirectoryIdentity(identity.directory_id, initial_members)
    new = machine.do(machine.persistence.reset_directory_identity())
    assert new.directory_id != identity.directory_id
    assert (
        machine.do(machine.persistence.directory_identity())
        == new
        == DirectoryIdentity(new.directory_id)
    )
    other = StorageFixture()
    other.random.seed(2)
    other.open()
    assert (
        other.do(other.persistence.directory_identity()).directory_id
        != identity.directory_id
    )


def test_directory_id_file_is_text_and_any_corruption_is_detected():
    initial_members = InitialMembers({9: 0xE1, 3: 0x5C0F9D7A1B2E3D4F})
    identity = DirectoryIdentity(0x5C0F9D7A1B2E3D4F, initial_members)
    data = encode_directory_identity(identity)
    assert data == (
        b"kvd 1\nfolder 5c0f9d7a1b2e3d4f\nfounder 3 5c0f9d7a1b2e3d4f\nfounder 9 e1\n"
        b"crc32 2aad2b63\n"
    )
    assert decode_directory_identity(data) == identity
    identity = attrs.evolve(
        identity, initial_members=attrs.evolve(initial_members, feature_level=4)
    )
    data = encode_directory_identity(identity)
    assert b"founder 9 e1\nlevel 4\ncrc32 " in data
    assert decode_directory_identity(data) == identity
    for at in range(len(data)):
        for other in (data[:at], data[:at] + b"x" + data[at + 1 :]):
            with pytest.raises(
                ValueError, match="the file with the data directory's ID is corrupt"
            ):
                decode_directory_identity(other)
    machine = StorageFixture().open()
    machine.do(machine.persistence.directory_identity())
    machine.disk.inode("/data/member/folder").data[-3:] = b"xx\n"
    with pytest.raises(
        StorageError, match="/data/member/folder: the file with the data directory's ID"
    ):
        machine.do(machine.persistence.directory_identity())


def test_record_of_the_only_restored_member_survives_a_restart():
    machine = StorageFixture().open()
    assert not machine.do(machine.persistence.is_only_member())
    DataDir(machine.disk, machine.settings).record_only_member()
    assert machine.do(machine.reopen().persistence.is_only_member())
