"""The format, retention and reading of snapshot files."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.errors import InvariantViolated, StorageError
from kvd.raft.messages import Configuration, SnapshotMeta
from kvd.replica.storage import snapshots
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.records import CorruptDataError
from kvd.replica.storage.snapshots import (
    decode_header,
    encode_header,
    load_snapshot_file,
    verify_snapshot_content,
)
from tests.unit.replica.storage.fakes import (
    IDENTITY,
    SNAP,
    StorageFixture,
    entries,
    meta_at,
    state,
)

U64 = st.integers(0, 2**64 - 1)
METAS = st.builds(
    SnapshotMeta,
    index=U64,
    term=U64,
    configuration=st.builds(
        Configuration,
        voters=st.frozensets(U64, max_size=5),
        learners=st.frozensets(U64, max_size=5),
    ),
)


def with_log(**settings):
    machine = StorageFixture(**settings).open()
    machine.save(state(commit=9), entries(1, 9))
    return machine


def snap(index, suffix="snap"):
    return f"{SNAP}/{index:016x}-{1:016x}.{suffix}"


@given(meta=METAS, member=U64, own=st.booleans(), at=st.integers(0, 200))
def test_snapshot_header_round_trips_and_detects_corruption(meta, member, own, at):
    identity = Identity(member_id=member, cluster_id=7)
    data = encode_header(meta, identity, own=own)
    assert decode_header(data) == (meta, identity, own)
    bad = bytearray(data)
    bad[at % len(data)] ^= 2
    with pytest.raises(CorruptDataError):
        decode_header(bytes(bad))
    with pytest.raises(CorruptDataError):
        decode_header(data[: at % len(data)])


def test_snapshot_header_with_wrong_member_counts_is_rejected():
    data = bytearray(encode_header(meta_at(1), IDENTITY, own=True)[:-4])
    struct.pack_into("<I", data, 52, 9)
    crc = struct.pack("<I", snapshots.crc32(bytes(data)))
    with pytest.raises(CorruptDataError, match="cluster membership"):
        decode_header(bytes(data) + crc)


def test_truncated_snapshot_header_with_a_valid_checksum_is_rejected():
    whole = encode_header(meta_at(1), IDENTITY, own=True)[:-4]
    for size in range(len(whole)):
        crc = struct.pack("<I", snapshots.crc32(whole[:size]))
        with pytest.raises(CorruptDataError):
            decode_header(whole[:size] + crc)


def test_snapshot_file_has_the_documented_byte_layout():
    machine = with_log()
    configuration = Configuration(voters=frozenset({2, 1}), learners=frozenset({3}))
    meta = SnapshotMeta(index=5, term=1, configuration=configuration)
    machine.write_snapshot(meta, b"content")
    data = bytes(machine.bytes_of(snap(5)))
    crc = snapshots.crc32
    header_crc = struct.pack("<I", crc(data[:84]))
    trailer = struct.pack("<QI", 7, crc(b"content")) + header_crc
    assert data.hex() == (
        "896b7664736e700a"  # magic
        "01000000"
        "58000000"  # version, bytes of the header
        f"{IDENTITY.member_id.to_bytes(8, 'little').hex()}"
        f"{IDENTITY.cluster_id.to_bytes(8, 'little').hex()}"
        "0500000000000000"
        "0100000000000000"  # index, term
        "00"
        "000000"  # origin: local
        "02000000"
        "01000000"  # voters, learners
        "0100000000000000"
        "0200000000000000"
        "0300000000000000"
        + header_crc.hex()
        + b"content".hex()
        + trailer.hex()
        + struct.pack("<I", crc(trailer)).hex()
    )


def test_any_corrupt_byte_or_truncation_of_a_snapshot_is_detected():
    machine = with_log()
    machine.write_snapshot(meta_at(4), b"some content")
    good = bytes(machine.bytes_of(snap(4)))

    def check():
        for _ in verify_snapshot_content(
            machine.disk, load_snapshot_file(machine.disk, snap(4), IDENTITY)
        ):
            pass

    check()
    for at in range(len(good)):
        bad = bytearray(good)
        bad[at] ^= 8
        machine.set_bytes(snap(4), bad)
        with pytest.raises(CorruptDataError):
            check()
        machine.set_bytes(snap(4), good[:at])
        with pytest.raises(CorruptDataError):
            check()
    machine.set_bytes(snap(4), good + b"\0")
    with pytest.raises(CorruptDataError):
        check()


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize(("keep", "kept"), [(0, 2), (1, 1), (5, 2), (10_000, 2)])
def test_at_most_two_large_snapshots_are_kept(monkeypatch, keep, kept):
    monkeypatch.setattr("kvd.replica.storage.snapshots.KEPT_BYTES_MAX", 25)
    machine = StorageFixture(snapshots_keep=keep).open()
    machine.save(state(commit=6), entries(1, 6))
    for index in range(1, 7):
        machine.write_snapshot(meta_at(index), b"x" * 20)
    names = machine.disk.list(SNAP)
    assert [f"{SNAP}/{name}" for name in names] == [snap(5), snap(6)][-kept:]


def test_snapshot_is_read_back_in_chunks():
    machine = with_log()
    with pytest.raises(StorageError, match="no snapshot file was found"):
        machine.do(machine.persistence.open_snapshot())
    machine.write_snapshot(meta_at(5), b"0123456789abcdef")
    assert machine.read_snapshot() == (meta_at(5), b"0123456789abcdef")
    machine.write_snapshot(meta_at(6), b"")
    assert machine.read_snapshot() == (meta_at(6), b"")


def test_newest_snapshot_is_chosen_by_raft_index_not_by_the_order_of_writing():
    machine = with_log()
    late = machine.persistence.create_snapshot(meta_at(4), 0)
    machine.do(late.write(b"late"))
    machine.write_snapshot(meta_at(50), b"theirs", received=True)
    machine.save(state(commit=50), (), meta_at(50))
    machine.do(late.commit())
    assert machine.read_snapshot() == (meta_at(50), b"theirs")
    machine.reopen()
    assert machine.recovered.snapshot == meta_at(50)


def test_rewriting_a_snapshot_replaces_its_file():
    machine = with_log(snapshots_keep=2)
    for content in (b"one", b"two"):
        machine.write_snapshot(meta_at(3), content)
    machine.write_snapshot(meta_at(5), b"five")
    assert machine.disk.list(SNAP) == [
        snap(3)[len(SNAP) + 1 :],
        snap(5)[len(SNAP) + 1 :],
    ]


def test_snapshot_with_an_index_beyond_the_log_is_a_fatal_storage_error():
    machine = with_log()
    with pytest.raises(InvariantViolated, match="beyond the end of the WAL"):
        machine.write_snapshot(meta_at(10))


def test_number_of_snapshot_files_is_limited_by_configuration():
    for keep, kept in ((1, [6]), (2, [5, 6]), (0, [2, 3, 4, 5, 6])):
        machine = with_log(snapshots_keep=keep)
        for index in range(2, 7):
            machine.write_snapshot(meta_at(index))
        found = [int(name[:16], 16) for name in machine.disk.list(SNAP)]
        assert found == kept


def test_snapshot_being_read_is_not_purged():
    machine = with_log(snapshots_keep=1)
    machine.write_snapshot(meta_at(2), b"two")
    reader = machine.do(machine.persistence.open_snapshot())
    machine.write_snapshot(meta_at(3), b"three")
    assert machine.do(reader.read(100)) == b"two"
    reader.close()
    reader.close()
    assert machine.disk.exists(snap(2))
    machine.do(machine.persistence.compact(2))
    assert not machine.disk.exists(snap(2))


def test_obsolete_received_snapshots_are_purged():
    machine = with_log()
    machine.write_snapshot(meta_at(7), b"x", received=True)
    machine.write_snapshot(meta_at(20), b"x", received=True)
    assert machine.disk.exists(snap(7, "received"))
    machine.write_snapshot(meta_at(8), b"x")
    assert not machine.disk.exists(snap(7, "received"))
    assert machine.disk.exists(snap(20, "received"))
    machine.save(state(commit=20), (), meta_at(20))
    assert machine.read_snapshot() == (meta_at(20), b"x")


def test_discarding_a_received_snapshot_deletes_its_file_unless_it_was_installed():
    machine = with_log()
    names = machine.disk.list(SNAP)
    machine.write_snapshot(meta_at(20), received=True)
    machine.do(machine.persistence.discard_received_snapshot(meta_at(20)))
    assert machine.disk.list(SNAP) == names
    machine.write_snapshot(meta_at(20), received=True)
    machine.save(state(commit=20), (), meta_at(20))
    machine.do(machine.persistence.discard_received_snapshot(meta_at(20)))
    assert machine.disk.exists(snap(20))


def test_aborted_snapshot_leaves_no_files():
    machine = with_log()
    names = machine.disk.list(SNAP)
    writer = machine.persistence.create_snapshot(meta_at(3), 0)
    machine.do(writer.abort())
    writer = machine.persistence.receive_snapshot(meta_at(3), 1)
    machine.do(writer.write(b"x"))
    other = machine.persistence.receive_snapshot(meta_at(3), 1)
    machine.do(other.write(b"y"))
    assert len(machine.disk.list(SNAP)) == 2
    machine.do(writer.abort())
    machine.do(other.abort())
    machine.do(other.abort())
    assert machine.disk.list(SNAP) == names
    machine.close()
    machine.do(other.abort())


def test_last_chunk_of_a_corrupt_snapshot_is_not_returned():
    machine = with_log()
    machine.write_snapshot(meta_at(3), b"abcdef")
    reader = machine.do(machine.persistence.open_snapshot())
    machine.do(reader.read(2))
    machine.bytes_of(snap(3))[-22] ^= 1
    with pytest.raises(StorageError, match="checksum mismatch"):
        machine.do(reader.read(100))


def test_snapshot_truncated_while_it_is_read_is_detected():
    machine = with_log()
    machine.write_snapshot(meta_at(3), b"abcdef")
    reader = machine.do(machine.persistence.open_snapshot())
    del machine.bytes_of(snap(3))[70:]
    with pytest.raises(StorageError, match="is truncated"):
        machine.do(reader.read(100))


@pytest.mark.source_only("patches compiled code")
def test_wal_write_is_delayed_by_at_most_one_chunk_of_a_snapshot_being_written(
    monkeypatch,
):
    """
    Other jobs can run between two chunks, and the snapshot is fsynced periodically.
    """
    monkeypatch.setattr(snapshots, "SYNC_BYTES", 100)
    machine = with_log()
    writer = machine.persistence.create_snapshot(meta_at(5), 0)
    for number in range(10):
        writing = writer.write(b"x" * 50)
        saving = machine.persistence.save(None, entries(10 + number, 10 + number), None)
        assert len(machine.worker.jobs) == 2
        machine.disk.calls.clear()
        machine.worker.run_one()
        syncs = [call for call in machine.disk.calls if call[0] == "sync"]
        assert len(syncs) == number % 2
        machine.do(saving)
        machine.do(writing)
    commit = writer.commit()
    steps = 0
    while not commit.called:
        assert len(machine.worker.jobs) == 1
        machine.disk.calls.clear()
        machine.worker.run_one()
        assert sum("sync" in name for name, _ in machine.disk.calls) <= 1
        steps += 1
    assert steps >= 4


@pytest.mark.source_only("patches compiled code")
def test_verifying_a_large_snapshot_reports_progress(monkeypatch):
    monkeypatch.setattr(snapshots, "READ_BYTES_MAX", 4)
    machine = with_log()
    machine.write_snapshot(meta_at(3), b"z" * 300)
    machine.reopen()
    assert len(machine.progress) == 2
    assert snap(3) in machine.progress[0]


def test_storage_close_is_idempotent_and_rejects_later_calls():
    machine = with_log()
    machine.close()
    machine.close()
    with pytest.raises(StorageError, match="closed"):
        machine.save(state(commit=9))
    machine = StorageFixture()
    machine.recover()
    machine.close()
