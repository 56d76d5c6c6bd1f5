"""Salvaging the intact part of a corrupt data directory."""

import errno

import pytest

from kvd.errors import StorageError
from kvd.raft.messages import EntryKind
from kvd.replica.storage.salvage import read_intact_data
from tests.support.sizes import sized
from tests.unit.replica.storage.backup_helpers import run
from tests.unit.replica.storage.corruption_helpers import (
    LAST_SAVES,
    clone,
    corrupt_last_record,
    corrupt_value,
    files,
    history,
    member,
    started,
    with_snapshot,
)
from tests.unit.replica.storage.fakes import (
    DATA_DIR,
    IDENTITY,
    SNAP,
    WAL,
    FakeHeldFile,
    StorageFixture,
    entries,
    entry,
    meta_at,
    state,
)

COMPLETE = "no log entries were left out"


def salvage(machine, *, skip_lost=False):
    return run(read_intact_data(machine.disk, machine.settings, skip_lost=skip_lost))[0]


def indexes(contents):
    return [item.index for item in contents.entries if item.kind is EntryKind.NORMAL]


@pytest.mark.parametrize(("segment_bytes", "mask"), [(300, 3), (1 << 20, 3), (300, 8)])
def test_salvage_either_recovers_all_data_or_reports_the_loss(segment_bytes, mask):
    machine = member(LAST_SAVES["entry"], segment_bytes=segment_bytes)
    machine.close()
    everything = started(clone(machine))[0]
    # Entry 6 of term 1 was in the log before a new leader replaced it.
    earlier = history(entries(1, 6))
    for path in files(machine):
        for at in range(0, len(machine.bytes_of(path)), sized(7, small=21)):
            other = clone(machine)
            other.disk.calls.clear()
            other.bytes_of(path)[at] ^= mask
            contents = salvage(other)
            found = b"".join(contents.snapshot_chunks()) + history(contents.entries)
            assert contents.identity == IDENTITY
            assert everything.startswith(found) or found == earlier
            if found != everything:
                assert mask.bit_count() > 1, "a single flipped bit is corrected"
                assert contents.notes[-1].startswith("left out"), (path, at)
            assert other.disk.calls == []


def test_salvaged_backup_ends_before_the_first_lost_entry():
    machine, path, starts = with_snapshot(3, last=8)
    corrupt_value(machine, 6)
    contents = salvage(machine)
    assert (contents.snapshot.meta.index, indexes(contents)) == (3, [4, 5])
    corruption, loss = contents.notes
    assert corruption.startswith(f"{path} at offset {starts[6]}: ")
    assert loss == (
        "left out log entries 6 to 8, of which 2 are readable;"
        " --skip-lost-entries includes those"
    )


def test_salvage_reports_a_corrected_bit_flip():
    machine, path, starts = with_snapshot(3, last=5)
    machine.bytes_of(path)[starts[5] - 1] ^= 16
    assert salvage(machine).notes == (
        f"{path} at offset {starts[4]}: corrected a flipped bit",
        COMPLETE,
    )


def test_salvage_reports_the_loss_of_the_entries_that_bootstrapped_the_cluster():
    machine = StorageFixture().open()
    for index in (1, 2):
        machine.save(state(), entries(index, index))
    corrupt_value(machine, 1)
    assert "bootstrapped the cluster" in salvage(machine, skip_lost=True).notes[-1]


def test_salvage_can_optionally_skip_lost_entries():
    machine, _, _ = with_snapshot(3, last=8)
    corrupt_value(machine, 6)
    contents = salvage(machine, skip_lost=True)
    assert [item.index for item in contents.entries] == [4, 5, 6, 7, 8]
    assert indexes(contents) == [4, 5, 7, 8]
    assert contents.notes[1:] == ("left out log entries 6 to 6",)


def test_salvage_reports_a_truncated_wal():
    machine, path, starts = with_snapshot(3, last=8)
    del machine.bytes_of(path)[starts[7] :]
    assert salvage(machine).notes == (
        "left out any log entries after 6: they are lost",
    )


def test_salvage_reads_wal_records_although_their_segment_header_is_destroyed():
    machine, path, starts = with_snapshot(3, last=5)
    machine.bytes_of(path)[: starts[2] + 5] = bytes(starts[2] + 5)
    contents = salvage(machine)
    assert (indexes(contents), contents.notes[-1]) == ([4, 5], COMPLETE)


def test_salvage_tolerates_missing_or_unreadable_segments_and_unknown_files():
    machine = StorageFixture(segment_bytes=1).open()
    for index in range(1, 6):
        machine.save(state(commit=index), entries(index, index))
    _, second, _, fourth, _ = machine.segments()
    machine.disk.remove(second)
    machine.set_bytes(fourth, b"garbage" * 20)
    machine.disk.create(f"{WAL}/notes.txt")
    assert indexes(salvage(machine)) == [1]
    assert indexes(salvage(machine, skip_lost=True)) == [1, 3, 5]


def test_salvage_stops_where_a_corrupt_wal_record_may_have_overwritten_entries():
    machine = StorageFixture().open()
    machine.save(state(1), entries(1, 3))
    machine.save(state(2), entries(3, 3, term=2))
    machine.save(state(2), entries(4, 4, term=2))
    corrupt_value(machine, 3)
    assert salvage(machine).entries == entries(1, 3)


@pytest.mark.parametrize(
    ("is_corrupt", "term", "commit"),
    [(False, 2, 0), (True, 1, 0), (True, 2, 2)],
    ids=["intact", "same term", "committed"],
)
def test_salvage_continues_where_no_record_can_have_overwritten_entries(
    is_corrupt, term, commit
):
    machine = StorageFixture().open()
    machine.save(state(commit=commit), entries(1, 2))
    machine.save(state(2, commit=commit))
    if is_corrupt:
        corrupt_last_record(machine)
    machine.save(None, entries(3, 3, term=term))
    assert indexes(salvage(machine)) == [1, 2, 3]


def test_salvage_omits_replaced_entries_of_a_later_term_than_the_snapshot():
    machine = StorageFixture().open()
    machine.save(state(3), entries(1, 5, term=3))
    meta = meta_at(3, term=2)
    machine.write_snapshot(meta, received=True)
    machine.save(state(4, commit=3), (), meta)
    assert salvage(machine).entries == ()


def test_salvage_learns_from_a_later_record_how_many_entries_are_lost():
    machine, _, _ = with_snapshot(3, last=5)
    corrupt_value(machine, 5)
    loss = salvage(machine).notes[-1]
    assert loss == "left out log entries 5 to 5, of which 0 are readable"


def test_salvage_does_not_read_segments_that_the_snapshot_covers():
    machine = StorageFixture(segment_bytes=1, wals_keep=0).open()
    for index in (1, 2, 3):
        machine.save(state(), entries(index, index))
    machine.write_snapshot(meta_at(2))
    corrupt_value(machine, 1)
    contents = salvage(machine)
    assert (indexes(contents), contents.notes) == ([3], (COMPLETE,))


@pytest.mark.parametrize("is_marked", [False, True])
def test_salvage_omits_entries_that_a_received_snapshot_replaced(is_marked):
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 5))
    meta = meta_at(3, term=2)
    machine.write_snapshot(meta, received=True)
    if is_marked:
        machine.save(state(2, commit=3), (), meta)
    else:
        machine.persistence._snapshots.install_received_snapshot(meta)
    assert salvage(machine).entries == ()


def test_salvage_does_not_use_a_snapshot_of_another_member():
    machine, _, _ = with_snapshot(3, last=5)
    other = StorageFixture()
    other.recover()
    other.do(other.persistence.initialize(type(IDENTITY)(1, 2)))
    other.save(state(), entries(1, 4))
    other.write_snapshot(meta_at(4))
    path = f"{SNAP}/{other.disk.list(SNAP)[0]}"
    machine.disk.create(path).append(other.bytes_of(path))
    assert salvage(machine).snapshot.meta.index == 3


def test_salvage_loses_only_the_records_inside_an_unreadable_disk_block(monkeypatch):
    machine = StorageFixture().open()
    for index in range(1, 6):
        machine.save(state(), [entry(index, data=b"v" * 3000)])
    read = FakeHeldFile.read

    def failing(self, offset, size):
        if offset <= 5000 < offset + size and self.size() > 5000:
            raise OSError(errno.EIO, "Input/output error")
        return read(self, offset, size)

    monkeypatch.setattr(FakeHeldFile, "read", failing)
    contents = salvage(machine, skip_lost=True)
    assert indexes(contents) == [1, 4, 5]
    assert sum("4096: Input/output error" in note for note in contents.notes) == 1
    monkeypatch.undo()
    machine.disk.failing["read"] = OSError(errno.EACCES, "Permission denied")
    machine.disk.read = lambda path, offset, size: bytes(machine.bytes_of(path))
    with pytest.raises(StorageError, match="Permission denied") as caught:
        salvage(machine)
    assert "is lost" not in str(caught.value)


def test_failed_salvage_names_the_corrupt_snapshot():
    machine = StorageFixture(segment_bytes=1).open()
    for index in (1, 2, 3):
        machine.save(state(), entries(index, index))
    machine.write_snapshot(meta_at(2))
    machine.disk.remove(machine.segments()[0])
    machine.disk.remove(machine.segments()[0])
    (name,) = machine.disk.list(SNAP)
    machine.set_bytes(f"{SNAP}/{name}", b"corrupt")
    with pytest.raises(StorageError, match=f"skip-lost-entries\n{SNAP}/{name}: "):
        salvage(machine)


def test_failed_salvage_reports_why_no_data_could_be_recovered():
    machine = StorageFixture().open()
    machine.save(state(), entries(1, 1))
    corrupt_value(machine, 1)
    with pytest.raises(StorageError, match="first log entry is lost; try --skip"):
        salvage(machine)
    machine.set_bytes(f"{DATA_DIR}/member/identity", b"")
    machine.set_bytes(machine.segments()[0], b"")
    with pytest.raises(StorageError, match="identity"):
        salvage(machine)
    machine.disk.directories.pop(WAL)
    with pytest.raises(StorageError, match=WAL):
        salvage(machine)
    assert machine.disk.holding == 0
