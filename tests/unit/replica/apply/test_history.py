"""The applier records marks, which snapshots keep and checksums ignore."""

import hashlib

import pytest

from kvd.errors import StorageError
from kvd.raft.messages import Entry, EntryKind
from kvd.store.membership.history import History, Mark
from kvd.store.state_machine import run_to_completion

NONCE = b"12345678"


def elect(machines, nonce=NONCE):
    index = machines.applier.applied_index + 1
    machines.deliver(Entry(index, 2, EntryKind.NOOP, nonce))
    return index


def test_snapshot_keeps_the_marks_and_their_range(machines):
    machines.bootstrap()
    index = elect(machines)
    machines.set("/a")
    expected = History(0, index + 1, (Mark(index, NONCE),))
    assert machines.applier.history == machines.restarted().applier.history == expected


def test_snapshot_without_marks_says_nothing_about_the_entries_that_it_covers(machines):
    machines.bootstrap()
    index = elect(machines)
    complete = machines.applier.history
    machines.cluster.history = History()  # As release 27.2.4 saves a snapshot.
    restarted = machines.restarted()
    assert restarted.applier.history == History(index, index)
    assert not restarted.applier.history.differs_from(complete)


@pytest.mark.parametrize("has_marks", [True, False], ids=["current", "older release"])
def test_lagging_member_agrees_with_the_others_after_a_snapshot(machines, has_marks):
    """The member's own marks lack the elections that it has missed."""
    machines.bootstrap()
    elect(machines)
    lagging = machines.restarted()
    index = elect(machines, b"87654321")
    complete = machines.applier.history
    if not has_marks:
        machines.cluster.history = History()
    run_to_completion(lagging.applier.prepare_restore(machines.applier.snapshot()))()
    assert not lagging.applier.history.differs_from(complete)
    assert lagging.applier.history == (complete if has_marks else History(index, index))


def test_checksum_is_that_of_a_release_without_marks(machines, make_machines):
    older = make_machines()
    for member, nonce in ((machines, NONCE), (older, b"")):
        member.bootstrap()
        elect(member, nonce)
    section = b"".join(older.cluster.snapshot().chunks)
    checksum = run_to_completion(machines.cluster.compute_checksum())
    assert checksum == hashlib.sha256(section).digest()


@pytest.mark.parametrize("value", [b'"xy"', b'"00"', b"[]"])
def test_snapshot_with_malformed_marks_is_corrupt(machines, value):
    (section,) = machines.cluster.snapshot().chunks
    chunks = [b'{"history":%b,%b' % (value, section[1:])]
    with pytest.raises(StorageError, match="corrupt"):
        run_to_completion(machines.cluster.prepare_restore(version=1, chunks=chunks))
