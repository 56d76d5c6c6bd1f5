"""Builds data directories with a history, and corrupts their files."""

import copy

from tests.unit.replica.storage.fakes import (
    SECTOR,
    StorageFixture,
    entries,
    entry,
    meta_at,
    state,
)
from tests.unit.replica.storage.tail_rule_helpers import offsets

LAST_SAVES = {
    "entry": (None, [entry(8, 2)]),
    "vote": (state(3, vote=3, commit=7), []),
    "zeros": (None, [entry(8, 2, bytes(2 * SECTOR) + b"end")]),
}


def seal(machine):
    machine.do(machine.persistence.write_sync_marker())


def member(last_save, **settings):
    """Return a member with two snapshots, several segments and a replaced entry."""
    machine = StorageFixture(**{"segment_bytes": 300, "wals_keep": 0} | settings).open()
    machine.do(machine.persistence.directory_identity())
    for index in range(1, 7):
        machine.save(state(commit=index - 1), entries(index, index))
        if index in {3, 5}:
            machine.write_snapshot(meta_at(index - 1), history(entries(1, index - 1)))
    machine.save(state(2, vote=2, commit=5))
    machine.save(None, entries(6, 7, term=2))
    seal(machine)
    machine.save(*last_save)
    return machine


def history(log):
    return b"".join(b"%d:%s;" % (item.term, item.data) for item in log)


def clone(machine):
    """Return a stopped machine with a copy of the files."""
    other = StorageFixture()
    other.settings = machine.settings
    other.disk.directories = copy.deepcopy(machine.disk.directories)
    return other


def started(machine):
    """Start a member, and return all entries, the term and the vote."""
    found = machine.recover()
    machine.do(machine.persistence.directory_identity())
    content = machine.read_snapshot()[1] if found.snapshot else b""
    hard_state = found.hard_state
    return content + history(found.entries), hard_state.term, hard_state.vote


def files(machine):
    return [
        f"{path}/{name}"
        for path, directory in machine.disk.directories.items()
        for name in directory.names
    ]


def corrupt_value(machine, index):
    """Flip two bits in the last copy of an entry's data; return the segment's path."""
    for path in reversed(machine.segments()):
        at = machine.bytes_of(path).rfind(b"entry %d of" % index)
        if at >= 0:
            machine.bytes_of(path)[at] ^= 3
            return path
    raise AssertionError(f"entry {index} is not in the WAL")


def with_snapshot(index, *, last):
    """Return a stopped member whose only vote precedes the snapshot."""
    machine = StorageFixture().open()
    machine.save(state(4, vote=9))
    for number in range(1, last + 1):
        machine.save(None, entries(number, number, term=4))
    (path,) = machine.segments()
    starts = offsets(machine.bytes_of(path))
    machine.write_snapshot(meta_at(index, 4), history(entries(1, index, term=4)))
    machine.close()
    return machine, path, starts


def corrupt_last_record(machine):
    """Flip two bits at the end of the last segment's last record."""
    machine.bytes_of(machine.segments()[-1])[-1] ^= 3
