"""The judge of the soak: states that keys may have, and events that watchers must hear."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from kvd.store.mvcc import messages as pb


class Violation(Exception):
    """A server broke a promise; the text says which one, and of which key."""


class Record(NamedTuple):
    """The state of a key: the revision and the value of its last change."""

    mod_revision: int
    value: bytes


ABSENT: Final = Record(0, b"")


def record_of(found: Sequence[pb.KeyValue]) -> Record:
    """Read a key's state from the answer of a range that asks for this key alone."""
    return Record(found[0].mod_revision, found[0].value) if found else ABSENT


@attrs.define
class GuardedKey:
    """
    The state of a key that one client alone changes, with transactions that compare its
    MOD revision with the known one.

    :ivar known: as the last answer showed it.
    :ivar unanswered: writes without an answer so far, or for ever: the MOD revision that
        guards each, and its value, empty for a deletion. Each can only take effect while
        the key has this revision; one that is guarded by absence, at any later absence.
    """

    name: bytes
    known: Record = ABSENT
    unanswered: list[Record] = attrs.Factory(list)

    def ask(self, value: bytes) -> Record:
        """Note a write that is sent now."""
        self.unanswered.append(Record(self.known.mod_revision, value))
        return self.unanswered[-1]

    def wrote(self, write: Record, revision: int) -> None:
        """Note that a write is acknowledged."""
        self.unanswered.remove(write)
        self._become(Record(revision, write.value) if write.value else ABSENT)

    def held_off(self, write: Record, record: Record) -> None:
        """
        Note that the guard held a write off, since the key had another state.

        :raises Violation: it cannot have had this one.
        """
        self.unanswered.remove(write)
        if record == self.known:
            raise Violation(f"a write was held off, but {self.name!r} is as it was")
        self.found(record)

    def found(self, record: Record) -> None:
        """
        Note the state that a linearizable read has shown.

        :raises Violation: it is neither the known one nor that of an unanswered write.
        """
        if record == self.known:
            return
        if (self.known.mod_revision, record.value) not in self.unanswered:
            raise Violation(
                f"{self.name!r} is {_shown(record)}, but {_shown(self.known)} was "
                f"acknowledged; {len(self.unanswered)} writes have no answer"
            )
        self._become(record)

    def _become(self, record: Record) -> None:
        self.known = record
        self.unanswered = [each for each in self.unanswered if not each.mod_revision]


def judge_list(
    before: Mapping[bytes, Record],
    keys: Mapping[bytes, GuardedKey],
    listed: Sequence[pb.KeyValue],
) -> None:
    """
    Compare a list with the keys that nobody changed while it was read.

    :param before: their known states when the list was asked for.
    :raises Violation: one is missing, or has another state.
    """
    found = {each.key: Record(each.mod_revision, each.value) for each in listed}
    if len(found) != len(listed):
        raise Violation("a list in pages has a key twice")
    for name, record in before.items():
        key, shown = keys[name], found.get(name, ABSENT)
        if shown != record and key.known == record and not key.unanswered:
            raise Violation(
                f"{name!r} is listed as {_shown(shown)}, not {_shown(record)}"
            )


class HeardEvents:
    """
    The events that one watcher has heard, on one stream after the other.

    :ivar next_revision: the first one that it has yet to hear, where it continues.
    """

    def __init__(self, name: str, next_revision: int) -> None:
        self.name = name
        self.next_revision = next_revision
        self._complete_from = next_revision
        self._changes: dict[int, int] = {}  # hashes of keys and values, by revision
        self._keys: dict[bytes, Record] = {}

    def hear(self, event: pb.Event, *, compacted: int = 0) -> None:
        """
        Note an event.

        :param compacted: the revision that a compaction was asked for: what a key was before
            it may be missing in the event of a watcher that lags.
        :raises Violation: twice, out of order, or after another state than told.
        """
        now = event.kv
        if now.mod_revision < self.next_revision:
            raise Violation(
                f"{self.name} hears revision {now.mod_revision} of {now.key!r} after it "
                f"has heard everything before {self.next_revision}"
            )
        before = event.prev_kv
        told = Record(before.mod_revision, before.value)
        last = self._keys.get(now.key, told)
        is_forgotten = told == ABSENT and now.mod_revision <= compacted
        if told != last and not is_forgotten:
            raise Violation(
                f"{self.name} hears at revision {now.mod_revision} that {now.key!r} was "
                f"{_shown(told)} before, but it has heard of {_shown(last)}"
            )
        is_deletion = event.type == pb.Event.DELETE
        self._keys[now.key] = (
            ABSENT if is_deletion else Record(now.mod_revision, now.value)
        )
        self._changes[now.mod_revision] = hash((now.key, now.value))
        self.next_revision = now.mod_revision + 1

    def promised(self, revision: int) -> None:
        """Note a progress response: it has heard everything up to this revision."""
        self.next_revision = max(self.next_revision, revision + 1)

    def compacted(self, revision: int) -> None:
        """Go on behind a compaction that came while it had no stream."""
        self.next_revision = self._complete_from = revision + 1
        self._keys.clear()

    def settle(self, acknowledged: Mapping[int, tuple[bytes, bytes]]) -> None:
        """
        Compare what it heard with the acknowledged writes, and begin anew.

        :param acknowledged: key and value of each, by revision; an empty value is a
            deletion.
        :raises Violation: it has not heard of one.
        """
        for revision, write in acknowledged.items():
            heard = self._changes.get(revision)
            if heard != hash(write) and revision >= self._complete_from:
                raise Violation(
                    f"{self.name} has heard everything before {self.next_revision}, but "
                    f"not the write of {write[0]!r} at revision {revision}"
                )
        self._changes.clear()
        self._complete_from = self.next_revision


def _shown(record: Record) -> str:
    if record == ABSENT:
        return "absent"
    return f"{record.value[:40]!r} of revision {record.mod_revision}"
