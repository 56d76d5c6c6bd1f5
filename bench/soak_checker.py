"""The soak test's checker for key states, range results and watch events."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from kvd.store.protobuf import messages as pb


class Violation(Exception):
    """A server violated a consistency guarantee. The message gives the details."""


class Record(NamedTuple):
    """The state of a key: the revision and the value of its last change."""

    mod_revision: int
    value: bytes


ABSENT: Final = Record(0, b"")


def record_of(kvs: Sequence[pb.KeyValue]) -> Record:
    """Extract a key's state from the result of a single-key range request."""
    return Record(kvs[0].mod_revision, kvs[0].value) if kvs else ABSENT


@attrs.define
class GuardedKey:
    """
    Tracks a key that a single client writes with compare-and-swap transactions.

    :ivar known: the state according to the last response.
    :ivar unacknowledged: writes without a response, each as the mod revision that it
        compares and its value (empty for a deletion). Such a write can take effect only
        while the key has that revision. A create can take effect whenever the key is
        absent.
    """

    name: bytes
    known: Record = ABSENT
    unacknowledged: list[Record] = attrs.Factory(list)

    def record_sent(self, value: bytes) -> Record:
        """Record a write that is about to be sent."""
        self.unacknowledged.append(Record(self.known.mod_revision, value))
        return self.unacknowledged[-1]

    def record_acknowledged(self, write: Record, revision: int) -> None:
        """Record that a write was acknowledged."""
        self.unacknowledged.remove(write)
        self._set_known_state(Record(revision, write.value) if write.value else ABSENT)

    def record_compare_failed(self, write: Record, record: Record) -> None:
        """
        Record that a write's compare failed, and the state that the server returned.

        :raises Violation: the key cannot have been in that state.
        """
        self.unacknowledged.remove(write)
        if record == self.known:
            raise Violation(f"a compare failed, but {self.name!r} is unchanged")
        self.record_read(record)

    def record_read(self, record: Record) -> None:
        """
        Check and record the state that a linearizable read returned.

        :raises Violation: it is neither the known state nor an unacknowledged write's.
        """
        if record == self.known:
            return
        if (self.known.mod_revision, record.value) not in self.unacknowledged:
            raise Violation(
                f"{self.name!r} is {_format_record(record)}, but "
                f"{_format_record(self.known)} was "
                f"acknowledged; {len(self.unacknowledged)} writes are unacknowledged"
            )
        self._set_known_state(record)

    def _set_known_state(self, record: Record) -> None:
        self.known = record
        self.unacknowledged = [
            item for item in self.unacknowledged if not item.mod_revision
        ]


def check_range_result(
    before: Mapping[bytes, Record],
    keys: Mapping[bytes, GuardedKey],
    listed: Sequence[pb.KeyValue],
) -> None:
    """
    Check a paginated range result against the keys that did not change meanwhile.

    :param before: the keys' known states when the first page was requested.
    :raises Violation: a key is missing, duplicated or in the wrong state.
    """
    listed_records = {
        item.key: Record(item.mod_revision, item.value) for item in listed
    }
    if len(listed_records) != len(listed):
        raise Violation("a list in pages has a key twice")
    for name, record in before.items():
        key, shown = keys[name], listed_records.get(name, ABSENT)
        if shown != record and key.known == record and not key.unacknowledged:
            raise Violation(
                f"{name!r} is listed as {_format_record(shown)}, not "
                f"{_format_record(record)}"
            )


class WatchChecker:
    """
    Checks the events that one watcher receives, across reconnections.

    :ivar next_revision: the revision from which the watcher resumes.
    """

    def __init__(self, name: str, next_revision: int) -> None:
        self.name = name
        self.next_revision = next_revision
        self._complete_from = next_revision
        self._changes: dict[int, int] = {}  # hashes of keys and values, by revision
        self._keys: dict[bytes, Record] = {}

    def record_event(self, event: pb.Event, *, compacted: int = 0) -> None:
        """
        Check and record one watch event.

        :param compacted: the latest compaction revision. Events up to it may lack
            ``prev_kv``.
        :raises Violation: the event is duplicated, out of order, or has a wrong
            ``prev_kv``.
        """
        now = event.kv
        if now.mod_revision < self.next_revision:
            raise Violation(
                f"{self.name} received revision {now.mod_revision} of {now.key!r} "
                f"after it had received all revisions before {self.next_revision}"
            )
        before = event.prev_kv
        previous = Record(before.mod_revision, before.value)
        last = self._keys.get(now.key, previous)
        is_forgotten = previous == ABSENT and now.mod_revision <= compacted
        if previous != last and not is_forgotten:
            raise Violation(
                f"{self.name} received at revision {now.mod_revision} that {now.key!r} "
                f"was {_format_record(previous)} before, but "
                f"it last received {_format_record(last)}"
            )
        is_deletion = event.type == pb.Event.DELETE
        self._keys[now.key] = (
            ABSENT if is_deletion else Record(now.mod_revision, now.value)
        )
        self._changes[now.mod_revision] = hash((now.key, now.value))
        self.next_revision = now.mod_revision + 1

    def record_progress(self, revision: int) -> None:
        """
        Record a progress notification, which promises all events up to a revision.
        """
        self.next_revision = max(self.next_revision, revision + 1)

    def compacted(self, revision: int) -> None:
        """
        Resume after a compaction that happened while the watcher was disconnected.
        """
        self.next_revision = self._complete_from = revision + 1
        self._keys.clear()

    def check_complete(self, acknowledged: Mapping[int, tuple[bytes, bytes]]) -> None:
        """
        Check that every acknowledged write was delivered, then reset the record.

        :param acknowledged: (key, value) by revision. An empty value is a deletion.
        :raises Violation: the watcher missed a write.
        """
        for revision, write in acknowledged.items():
            received = self._changes.get(revision)
            if received != hash(write) and revision >= self._complete_from:
                raise Violation(
                    f"{self.name} received all revisions before {self.next_revision}, "
                    f"but not the write of {write[0]!r} at revision {revision}"
                )
        self._changes.clear()
        self._complete_from = self.next_revision


def _format_record(record: Record) -> str:
    if record == ABSENT:
        return "absent"
    return f"{record.value[:40]!r} at revision {record.mod_revision}"
