"""Recovery at startup, and the conditions under which a member refuses to start."""

import contextlib
import errno
import struct
from zlib import crc32

import attrs
import pytest

from kvd.errors import InvariantViolated, StorageError
from kvd.raft.messages import HardState
from kvd.replica.storage import recovery, replay, segments, wal
from kvd.replica.storage.open import Identity
from kvd.replica.storage.records import (
    SEGMENT_HEADER_BYTES,
    RecordType,
    decode_segment_header,
    encode_record,
    encode_segment_header,
)
from tests.unit.replica.storage.fakes import (
    DATA_DIR,
    IDENTITY,
    SNAP,
    WAL,
    FakeDisk,
    PowerCut,
    StorageFixture,
    as_version_1,
    entries,
    entry,
    meta_at,
    seeded,
    state,
)

EIO = OSError(errno.EIO, "Input/output error")


def startup_error(machine):
    machine.disk.restart()
    with pytest.raises(StorageError) as caught:
        machine.open()
    assert machine.disk.locks == set()
    assert machine.worker.stopped
    return caught.value


def indexes(machine):
    return [item.index for item in machine.recovered.entries]


def with_log(last=6, **settings):
    machine = StorageFixture(**settings).open()
    for index in range(1, last + 1):
        machine.save(state(commit=index), entries(index, index))
    return machine


def snap(index, term=1, suffix="snap"):
    return f"{SNAP}/{index:016x}-{term:016x}.{suffix}"


def test_new_data_dir_is_empty_and_can_be_initialized_only_once():
    machine = StorageFixture()
    found = machine.recover()
    assert found == recovery.RecoveredState(None)
    with pytest.raises(InvariantViolated):
        machine.save(state())
    machine = StorageFixture().open()
    with pytest.raises(InvariantViolated):
        machine.do(machine.persistence.initialize(IDENTITY))


def test_recovery_returns_the_saved_entries_and_hard_state():
    machine = StorageFixture().open()
    machine.save(state(term=2, vote=7), (entry(1), entry(2, 2, b"")))
    machine.save(None, (entry(3, 2, b"x" * 70_000),))
    machine.save(state(term=2, vote=7, commit=1))
    machine.close()
    machine.open()
    found = machine.recovered
    assert found.identity == IDENTITY
    assert found.hard_state == HardState(term=2, vote=7, commit=1)
    assert found.snapshot is None
    assert found.entries == (
        entry(1),
        entry(2, 2, b""),
        entry(3, 2, b"x" * 70_000),
    )
    assert found.notes == ()


def test_later_entries_replace_earlier_ones_with_the_same_index():
    machine = with_log(3)
    machine.save(state(term=2, commit=3), entries(4, 8))
    machine.save(state(term=3, commit=3), entries(6, 7, term=3))
    machine.reopen()
    assert [(e.index, e.term) for e in machine.recovered.entries][3:] == [
        (4, 1),
        (5, 1),
        (6, 3),
        (7, 3),
    ]


def test_existing_data_dir_cannot_be_initialized_again():
    """An existing member's data is never reset, whatever the configuration says."""
    machine = with_log()
    machine.close()
    machine.recover()
    assert machine.recovered.identity == IDENTITY
    with pytest.raises(InvariantViolated):
        machine.do(machine.persistence.initialize(Identity(1, 2)))
    machine.reopen()
    assert indexes(machine) == [1, 2, 3, 4, 5, 6]


def test_crash_during_initialization_leaves_a_usable_data_dir():
    machine = StorageFixture()
    machine.disk.cut_at = 1 << 30
    machine.open()
    total = (1 << 30) - machine.disk.cut_at
    for cut_at in range(total + 1):
        for seed in range(8):
            machine = StorageFixture()
            machine.disk.cut_at = cut_at
            try:
                machine.open()
                assert cut_at == total
            except PowerCut:
                pass
            machine.disk.power_cut(seeded(seed))
            machine.open()
            machine.save(state(), entries(1, 1))
            machine.reopen()
            assert indexes(machine) == [1]


# -- segments -------------------------------------------------------------------------


def test_recovery_does_not_read_wal_segments_that_the_snapshot_covers():
    machine = with_log(9, segment_bytes=1, wals_keep=0)
    machine.write_snapshot(meta_at(5))
    machine.do(machine.persistence.compact(5))
    segments = machine.segments()
    machine.set_bytes(segments[0], b"nobody looks here")
    machine.reopen()
    assert machine.recovered.snapshot == meta_at(5)
    assert indexes(machine) == [6, 7, 8, 9]
    machine.write_snapshot(meta_at(9))
    machine.do(machine.persistence.compact(9))
    machine.reopen()
    assert indexes(machine) == []
    assert machine.recovered.hard_state == state(commit=9)


def test_compaction_keeps_the_configured_number_of_wal_segments():
    for keep in (1, 3, 4):
        machine = with_log(9, segment_bytes=1, wals_keep=keep)
        machine.write_snapshot(meta_at(8))
        machine.do(machine.persistence.compact(8))
        assert len(machine.segments()) == max(keep, 2)
        # Segments kept from before a restart can still be released.
        machine.reopen()
        machine.do(machine.persistence.compact(8))
        assert len(machine.segments()) >= keep
    machine = with_log(9, segment_bytes=1, wals_keep=0)
    machine.write_snapshot(meta_at(8))
    before = machine.segments()
    machine.do(machine.persistence.compact(8))
    assert machine.segments() == before


def test_wal_segment_is_kept_while_any_index_ever_written_to_it_is_uncompacted():
    machine = StorageFixture(segment_bytes=1).open()
    machine.save(state(), entries(1, 9))
    machine.save(state(term=2, commit=4), entries(5, 5, term=2))
    machine.write_snapshot(meta_at(4))
    machine.do(machine.persistence.compact(4))
    assert len(machine.segments()) == 3
    machine.reopen()
    assert [(e.index, e.term) for e in machine.recovered.entries] == [(5, 2)]


@pytest.mark.parametrize("missing", [0, 1, 2, -1])
def test_missing_wal_segment_fails_startup(missing):
    machine = with_log(4, segment_bytes=1)
    path = machine.segments()[missing]
    machine.disk.remove(path)
    error = startup_error(machine)
    if missing == -1:
        assert error.path == path
        assert "missing" in str(error)
    elif missing == 0:
        assert error.path == machine.segments()[0]
        assert "the WAL starts at index 2" in str(error)
    else:
        assert error.path == machine.segments()[missing]
        assert "is missing" in str(error)


def test_missing_wal_fails_startup():
    machine = with_log(1)
    machine.disk.remove(machine.segments()[0])
    assert startup_error(machine).path == WAL


def test_recovery_completes_an_interrupted_segment_rotation():
    """
    The power failed between writing the seal record and renaming the next segment.
    """
    machine = with_log(2, segment_bytes=1)
    first, second = machine.segments()
    data = bytes(machine.bytes_of(second))[:SEGMENT_HEADER_BYTES]
    machine.disk.remove(second)
    file = machine.disk.create(second + ".tmp")
    file.append(data)
    file.sync()
    machine.reopen()
    assert indexes(machine) == [1]
    assert machine.segments()[:2] == [first, second]
    machine.save(None, entries(2, 2))
    machine.reopen()
    assert indexes(machine) == [1, 2]


def version_1_wal(monkeypatch, last=6, **settings):
    """Return a storage whose WAL has format version 1, without random header bytes."""

    def encode(header):
        data = as_version_1(encode_segment_header(header)[0])
        return data, crc32(data[:-4])

    with monkeypatch.context() as before:
        before.setattr(wal, "encode_segment_header", encode)
        return with_log(last, **settings)


def versions(machine):
    return [machine.bytes_of(path)[8] for path in machine.segments()]


@pytest.mark.source_only("patches compiled code")
def test_sealed_version_1_segments_are_recovered(monkeypatch):
    machine = version_1_wal(monkeypatch, segment_bytes=1)
    machine.save(state(commit=6), entries(7, 7))
    assert versions(machine) == [1] * 6 + [2]
    machine.reopen()
    assert indexes(machine) == list(range(1, 8))


@pytest.mark.source_only("patches compiled code")
def test_last_segment_of_version_1_is_sealed_and_followed_by_a_new_one(monkeypatch):
    machine = version_1_wal(monkeypatch)
    machine.reopen()
    assert versions(machine) == [1, 2]
    machine.save(state(commit=6), entries(7, 7))
    machine.reopen()
    assert indexes(machine) == list(range(1, 8))


@pytest.mark.source_only("patches compiled code")
def test_wal_in_format_version_1_left_by_an_interrupted_first_start_is_replaced(
    monkeypatch,
):
    machine = version_1_wal(monkeypatch, last=0)
    machine.disk.remove(f"{DATA_DIR}/member/identity")
    machine.reopen()
    assert versions(machine) == [2]


@pytest.mark.parametrize("name", ["notes.txt", f"{0:016x}-{1:016X}.wax", "x" * 40])
def test_unknown_file_in_the_wal_directory_fails_startup(name):
    machine = with_log(1)
    machine.disk.create(f"{WAL}/{name}")
    assert "unexpected file in the WAL directory" in str(startup_error(machine))


def test_wal_directory_may_contain_a_lost_and_found_directory():
    machine = StorageFixture(wal_dir="/wal")
    machine.disk.make_directory("/wal")
    machine.disk.create("/wal/lost+found")
    machine.open()
    machine.save(state(), entries(1, 1))
    machine.reopen()
    assert indexes(machine) == [1]


def test_startup_deletes_temporary_files():
    machine = with_log(2)
    left = [
        f"{WAL}/{9:016x}-{9:016x}.wal.tmp",
        snap(9, suffix="3.tmp"),
        snap(9, suffix="received"),
    ]
    for path in left:
        machine.disk.create(path)
    machine.reopen()
    assert [path for path in left if machine.disk.exists(path)] == []


def test_data_after_the_end_marker_of_a_wal_segment_fails_startup():
    machine = with_log(2, segment_bytes=1)
    first = machine.segments()[0]
    size = len(machine.bytes_of(first))
    machine.disk.inode(first).data += b"\0"
    error = startup_error(machine)
    assert (error.path, error.offset) == (first, size)


def test_recovery_of_a_long_wal_reports_progress(monkeypatch):
    monkeypatch.setattr(replay, "PROGRESS_BYTES", 300)
    machine = with_log(20, segment_bytes=900)
    machine.reopen()
    assert len(machine.progress) >= 4
    assert "of the WAL, up to index" in machine.progress[0]


# -- snapshots and the log -------------------------------------------------------------


def received(machine, meta, content=b"theirs"):
    machine.write_snapshot(meta, content, received=True)
    return machine


def check_snapshot_newer_than_log():
    """Check recovery from a crash between a snapshot's rename and its WAL mark."""
    machine = with_log(6)
    meta = meta_at(20, term=3)
    received(machine, meta)
    machine.disk.rename(snap(20, 3, "received"), snap(20, 3))
    machine.disk.sync_directory(SNAP)
    machine.reopen()
    found = machine.recovered
    assert found.snapshot == meta
    assert found.entries == ()
    # The term comes from the snapshot, and the member has not voted in it.
    assert found.hard_state == HardState(term=3, vote=0, commit=20)
    (note,) = found.notes
    assert "newer than the WAL" in note
    machine.save(state(3, 0, 20), entries(21, 21, term=3))
    machine.reopen()
    assert machine.recovered.notes == ()
    assert indexes(machine) == [21]
    assert machine.read_snapshot() == (meta, b"theirs")


def test_received_snapshot_newer_than_the_wal_resets_the_log():
    check_snapshot_newer_than_log()


def test_received_snapshot_newer_than_an_empty_last_segment_resets_the_log():
    machine = with_log(3)
    machine.persistence.wal.cut()
    machine.write_snapshot(meta_at(9), received=True)
    machine.persistence._snapshots.install_received_snapshot(meta_at(9))
    machine.reopen().save(None, entries(10, 10))
    assert indexes(machine.reopen()) == [10]


def test_received_snapshot_replaces_conflicting_entries():
    machine = StorageFixture().open()
    machine.save(state(commit=2), entries(1, 9))
    meta = meta_at(5, term=2)
    received(machine, meta)
    machine.disk.rename(snap(5, 2, "received"), snap(5, 2))
    machine.disk.sync_directory(SNAP)
    machine.reopen()
    assert machine.recovered.entries == ()
    assert machine.recovered.hard_state == HardState(term=2, vote=0, commit=5)


def test_received_snapshot_that_matches_the_wal_keeps_later_entries():
    machine = StorageFixture().open()
    machine.save(state(commit=2), entries(1, 9))
    received(machine, meta_at(5))
    machine.disk.rename(snap(5, 1, "received"), snap(5))
    machine.disk.sync_directory(SNAP)
    machine.reopen()
    assert indexes(machine) == [6, 7, 8, 9]
    assert machine.recovered.hard_state.commit == 5


def test_snapshot_conflicting_with_committed_entries_fails_startup():
    machine = with_log(9)
    received(machine, meta_at(5, term=2))
    machine.disk.rename(snap(5, 2, "received"), snap(5, 2))
    machine.disk.sync_directory(SNAP)
    assert "last entry (index 5, term 2)" in str(startup_error(machine))


def test_wal_that_ends_before_a_local_snapshot_fails_startup():
    """The entries were durable before the snapshot was taken, so data has been lost."""
    machine = with_log(4)
    (path,) = machine.segments()
    before = bytes(machine.bytes_of(path))
    machine.save(state(commit=6), entries(5, 6))
    machine.write_snapshot(meta_at(6))
    machine.set_bytes(path, before)
    assert "the WAL ends at index 4" in str(startup_error(machine))


def test_installed_snapshot_discards_the_earlier_log():
    machine = with_log(6)
    received(machine, meta_at(50, term=2))
    machine.save(state(2, 0, 50), entries(51, 52, term=2), meta_at(50, term=2))
    machine.reopen()
    assert machine.recovered.snapshot == meta_at(50, term=2)
    assert indexes(machine) == [51, 52]
    machine.write_snapshot(meta_at(52, term=2))
    machine.reopen()
    assert machine.recovered.snapshot == meta_at(52, term=2)
    assert indexes(machine) == []


def test_installing_a_snapshot_keeps_a_vote_cast_in_the_same_term():
    machine = with_log(6)
    machine.save(state(term=4, vote=3, commit=6))
    received(machine, meta_at(50, term=4))
    machine.save(None, (), meta_at(50, term=4))
    machine.reopen()
    assert machine.recovered.hard_state == HardState(term=4, vote=3, commit=50)


def test_wal_write_that_refers_to_a_missing_snapshot_is_a_fatal_storage_error():
    machine = with_log(2)
    with pytest.raises(InvariantViolated):
        machine.save(state(commit=9), (), meta_at(9))


def corrupt_file(machine, path):
    machine.bytes_of(path)[-30] ^= 1


def test_recovery_falls_back_to_the_newest_valid_snapshot():
    machine = with_log(6)
    machine.write_snapshot(meta_at(2), b"two")
    machine.write_snapshot(meta_at(4), b"four" * 20)
    corrupt_file(machine, snap(4))
    machine.reopen()
    assert machine.recovered.snapshot == meta_at(2)
    assert indexes(machine) == [3, 4, 5, 6]
    first, second = machine.recovered.notes
    assert first.startswith(snap(4))
    assert "checksum mismatch in the snapshot's contents; renaming it to" in first
    assert "the snapshot at index 4 is missing or corrupt" in second
    assert machine.disk.exists(snap(4, suffix="snap.damaged"))
    machine.reopen()
    assert machine.recovered.notes == (second,), "it is reported only once"
    assert machine.read_snapshot() == (meta_at(2), b"two")
    corrupt_file(machine, snap(2))
    machine.reopen()
    assert machine.recovered.snapshot is None
    assert indexes(machine) == [1, 2, 3, 4, 5, 6]
    machine.write_snapshot(meta_at(4), b"again")
    machine.reopen()
    assert machine.read_snapshot() == (meta_at(4), b"again")
    corrupt_file(machine, snap(4))
    machine.reopen()
    assert [n for n in machine.disk.list(SNAP) if "snap" in n] == [
        snap(2, suffix="snap.damaged").rpartition("/")[2],
        snap(4, suffix="snap.damaged").rpartition("/")[2],
    ]


def test_renaming_a_corrupt_snapshot_out_of_the_way_survives_a_power_failure():
    for cut_at in range(10):
        for seed in range(4):
            machine = with_log(6)
            machine.write_snapshot(meta_at(2), b"two")
            machine.write_snapshot(meta_at(4), b"four")
            corrupt_file(machine, snap(4))
            machine.disk.restart()
            machine.disk.cut_at = cut_at
            with contextlib.suppress(PowerCut):
                machine.open()
            machine.disk.power_cut(seeded(seed))
            machine.open()
            assert machine.read_snapshot() == (meta_at(2), b"two")
            assert indexes(machine) == [3, 4, 5, 6]
            assert machine.disk.exists(snap(4, suffix="snap.damaged"))


def test_startup_fails_if_the_snapshot_that_the_wal_depends_on_is_corrupt():
    machine = with_log(6, segment_bytes=1)
    machine.write_snapshot(meta_at(5))
    machine.do(machine.persistence.compact(5))
    corrupt_file(machine, snap(5))
    error = startup_error(machine)
    assert "the WAL starts at index" in str(error)
    assert "ends at index 0; a newer snapshot or" in str(error)
    # The corruption may have been a transient read error, so the next start can
    # succeed.
    corrupt_file(machine, snap(5))
    machine.reopen()
    assert machine.recovered.snapshot == meta_at(5)


def test_startup_fails_if_a_snapshot_installed_from_the_leader_is_corrupt():
    machine = with_log(6)
    machine.write_snapshot(meta_at(4))
    received(machine, meta_at(50))
    machine.save(state(commit=50), (), meta_at(50))
    corrupt_file(machine, snap(50))
    error = startup_error(machine)
    assert "depends on the snapshot at index 50" in str(error)


def error_with_changed_header(**change):
    """Change fields of a WAL segment header, and return the resulting startup error."""
    machine = with_log(2)
    (path,) = machine.segments()
    data = bytes(machine.bytes_of(path))
    header, _ = decode_segment_header(data[:SEGMENT_HEADER_BYTES])
    new, _ = encode_segment_header(attrs.evolve(header, **change))
    machine.set_bytes(path, new + data[SEGMENT_HEADER_BYTES:])
    return startup_error(machine)


# -- Each entry is applied exactly once ------------------------------------------------


def check_apply():
    """Check that the snapshot and the WAL together yield each entry exactly once."""
    for cut_at in range(45):
        for seed in range(3):
            machine = with_log(6, segment_bytes=300)
            machine.disk.cut_at = cut_at
            try:
                machine.write_snapshot(meta_at(4), b"1234")
                machine.save(state(commit=7), entries(7, 7))
                machine.do(machine.persistence.compact(4))
                machine.write_snapshot(meta_at(7), b"1234567")
                machine.do(machine.persistence.compact(7))
            except PowerCut:
                pass
            machine.disk.power_cut(seeded(seed))
            machine.open()
            content = b""
            if machine.recovered.snapshot:
                meta, content = machine.read_snapshot()
                assert meta == machine.recovered.snapshot
            applied = [int(chr(byte)) for byte in content] + indexes(machine)
            assert applied in ([1, 2, 3, 4, 5, 6], [1, 2, 3, 4, 5, 6, 7])


def test_no_entry_is_applied_twice_or_skipped_after_a_crash():
    check_apply()


def test_planted_bug_replaying_snapshotted_entries_is_caught(monkeypatch):
    real = replay.WalReplay._collect_entries

    def twice(self, save):
        base, self._snapshot_index = self._snapshot_index, 0
        real(self, save)
        self._snapshot_index = base
        if base and save.entries and save.entries[-1].index >= base:
            self.term_at_snapshot = 1

    monkeypatch.setattr(replay.WalReplay, "_collect_entries", twice)
    with pytest.raises(AssertionError):
        check_apply()


# -- Unknown and foreign formats are rejected ------------------------------------------


def error_with_last_record(type_, body):
    """Append a record with a valid CRC and this body, and return the startup error."""
    machine = with_log(2)
    (path,) = machine.segments()
    data = bytes(machine.bytes_of(path))
    reader = segments.SegmentReader(
        machine.disk, segments.Segment(0, 1, path), IDENTITY
    )
    assert len(list(reader.read_records(last=True))) == 2
    record, _ = encode_record(
        salt=reader.salt,
        position=len(data),
        type_=type_,
        previous=reader.chain,
        body=body,
    )
    machine.set_bytes(path, data + record)
    error = startup_error(machine)
    assert (error.path, error.offset) == (path, len(data))
    return str(error)


@pytest.mark.source_only("passes a value of the wrong type")
def test_wal_in_an_unknown_or_newer_format_is_rejected():
    assert "unknown WAL record type 7" in error_with_last_record(7, b"")
    assert "unknown flags 0x80" in error_with_last_record(
        RecordType.SAVE, b"\x80" + bytes(12)
    )
    assert "cannot decode the body" in error_with_last_record(RecordType.SAVE, b"")
    assert "belongs to member 7 of cluster" in str(
        error_with_changed_header(member_id=7)
    )
    assert f"member {IDENTITY.member_id:x} of cluster 5" in str(
        error_with_changed_header(cluster_id=5)
    )
    assert "does not match its file name" in str(error_with_changed_header(sequence=1))
    assert "does not match its file name" in str(
        error_with_changed_header(first_index=2)
    )
    # Corrupt or foreign segment headers.
    machine = with_log(2)
    (path,) = machine.segments()
    good = bytes(machine.bytes_of(path))
    for data, why in (
        (b"\x89PNG" + good[4:], "not a WAL segment written by kvd"),
        (good[:8] + struct.pack("<I", 3) + good[12:], "format version 3; this kvd"),
        (good[:20] + b"\xff" + good[21:], "checksum mismatch"),
        (good[:50], "header is truncated"),
        (good[:9], "too short"),
        (b"", "too short"),
    ):
        machine = with_log(2)
        machine.set_bytes(path, data)
        error = startup_error(machine)
        assert error.path == path
        assert error.offset == 0
        assert why in str(error)


def test_snapshot_of_another_format_or_member_is_rejected():
    machine = with_log(4)
    machine.write_snapshot(meta_at(3), b"three")
    good = bytes(machine.bytes_of(snap(3)))
    length = struct.unpack_from("<I", good, 12)[0]
    future = good[:8] + struct.pack("<I", 9) + good[12 : length - 4]
    future += struct.pack("<I", crc32(future)) + good[length:]
    machine.set_bytes(snap(3), future)
    error = startup_error(machine)
    assert error.path == snap(3)
    assert "format version 9" in str(error)
    head = bytearray(good[: length - 4])
    head[16] ^= 1
    other = bytes(head) + struct.pack("<I", crc32(bytes(head))) + good[length:]
    machine.set_bytes(snap(3), other)
    assert "this snapshot belongs to member" in str(startup_error(machine))


def test_identity_file_in_an_unknown_or_newer_format_is_rejected():
    path = f"{DATA_DIR}/member/identity"
    for data, why in (
        (b"kvd 2\nmember 1\n", "format version 2"),
        (b"etcd\n", "not a kvd data directory"),
        (b"kvd 1\nmember 1\ncluster 2\ncrc32 00000000\n", "identity file is corrupt"),
        (b"kvd 1\n", "identity file is corrupt"),
        (b"", "not a kvd data directory"),
    ):
        machine = with_log(1)
        machine.set_bytes(path, data)
        error = startup_error(machine)
        assert error.path == path
        assert why in str(error)


def test_wal_or_snapshot_without_an_identity_file_is_rejected():
    machine = with_log(3)
    machine.write_snapshot(meta_at(2))
    machine.disk.remove(f"{DATA_DIR}/member/identity")
    assert startup_error(machine).path == snap(2)
    machine.disk.remove(snap(2))
    assert startup_error(machine).path == machine.segments()[0]
    machine.disk.remove(machine.segments()[0])
    # A temporary file of another program must not be deleted.
    machine.disk.create(f"{WAL}/0.tmp")
    assert startup_error(machine).path == f"{WAL}/0.tmp"
    assert machine.disk.exists(f"{WAL}/0.tmp")


# -- A read error is not the end of the log --------------------------------------------


def failing_reads(machine, name, at):
    """Make reads of a file fail with ``EIO`` if they include the offset ``at``."""
    real = machine.disk.read

    def read(path, offset, size):
        if path == name and offset <= at < offset + size:
            raise EIO
        return real(path, offset, size)

    machine.disk.read = read


def test_read_error_is_not_mistaken_for_the_end_of_the_wal():
    machine = with_log(6)
    (path,) = machine.segments()
    size = len(machine.bytes_of(path))
    for at in (0, 50, SEGMENT_HEADER_BYTES, size // 2, size - 1):
        machine = with_log(6)
        failing_reads(machine, path, at)
        error = startup_error(machine)
        assert error.path == path
        assert 0 <= error.offset <= at
        assert "Input/output error" in str(error)
        machine.disk.read = FakeDisk.read.__get__(machine.disk)
        machine.reopen()
        assert indexes(machine) == [1, 2, 3, 4, 5, 6]
        assert machine.recovered.notes == ()


def test_snapshot_read_error_fails_startup_instead_of_falling_back():
    machine = with_log(6)
    machine.write_snapshot(meta_at(4))
    for at in (0, len(machine.bytes_of(snap(4))) - 25):
        failing_reads(machine, snap(4), at)
        assert startup_error(machine).path == snap(4)
        machine.disk.read = FakeDisk.read.__get__(machine.disk)


def test_permission_and_fsync_errors_fail_startup():
    machine = with_log(2)
    machine.disk.restart()
    machine.disk.failing = {"size": OSError(errno.EACCES, "Permission denied")}
    with pytest.raises(StorageError) as caught:
        machine.open()
    assert caught.value.path == machine.segments()[0]
    machine.disk.failing = {"sync_directory": EIO}
    with pytest.raises(StorageError):
        machine.open()
    assert machine.disk.locks == set()


def test_file_that_shrinks_while_it_is_read_fails_startup():
    machine = with_log(2)
    (path,) = machine.segments()
    real = machine.disk.read
    machine.disk.read = lambda name, offset, size: real(name, offset, size)[
        : 20 if name == path else None
    ]
    error = startup_error(machine)
    assert (error.path, error.problem) == (path, "the file is truncated")
