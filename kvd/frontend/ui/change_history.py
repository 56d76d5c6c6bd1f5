"""
Memory of changes, which reaches further back than the history of any store.

Each directory at the top of a store has a row of its changes. All rows together are limited in
bytes, and the longest lose their oldest changes first. So ``/queue`` may reach back minutes and
``/config`` days::

    stores --append--> feed --take, 10 times a second--> /config  [....]
                                                         /queue   [.......................]
                                                                   ^ forgotten first

What is remembered depends on the order of the changes alone: a member that reads its log
again remembers the same.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Final, TypeAlias

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.base.timers import Timers
from kvd.frontend.ui.change_rates import DIRECTORIES_MAX, NAME_MAX, ChangeRates
from kvd.frontend.ui.changes import (
    IS_DIRECTORY,
    LONG_BYTES,
    REFRESHED,
    Change,
    Root,
    change_json,
    of_event,
    of_revision,
    removes_directory,
)
from kvd.frontend.ui.index_times import STEP_MS, IndexTimes
from kvd.frontend.ui.values import fitting
from kvd.store.mvcc.change_log import PastRevision
from kvd.store.state_machine import Missed
from kvd.store.v2.history import PastEvent

_log: Final = Logger(__name__)
TAKE_SECONDS: Final = 0.1
TAKEN_MAX: Final = 2000
"""Changes that are taken in one turn, which takes about 3 ms."""

TOP: Final = "/"
_DIRECTORY_BYTES: Final = 1200  # memory of a directory's row without changes
_ROOM_BYTES_MAX: Final = 1 << 20  # maximum memory that is freed in one turn
_STEP_CHANGES: Final = 512  # that a question looks at in one step
_SHORT_ROW: Final = 64

Noted: TypeAlias = PastEvent | PastRevision | Missed
Listener: TypeAlias = Callable[[Root, Sequence[Change], int], None]
"""Takes new changes of a store, in their order, and the number of those that it misses."""

_index: Final = itemgetter(0)


class _Row:
    """
    The remembered changes of a directory at the top of a store, oldest first.

    :ivar since: time up to which changes were forgotten; 0: none was.
    :ivar lost: the index of the newest that was.
    """

    __slots__ = ("bytes", "changes", "lost", "name", "since")

    def __init__(self, name: str, *, since: int, lost: int) -> None:
        self.name: Final = name
        self.since = since
        self.lost = lost
        self.bytes = _DIRECTORY_BYTES
        self.changes: Final[list[Change]] = []

    def forget(self, wanted_bytes: int) -> None:
        """Forget the oldest change, and the next ones until so many bytes are free."""
        count = freed = 0
        while count < len(self.changes) and freed < wanted_bytes:
            freed += self.changes[count][7]
            count += 1
        newest = self.changes[count - 1]
        self.since = max(self.since, newest[1])
        self.lost = newest[0]
        self.bytes -= freed
        del self.changes[:count]


class StorePast:
    """
    The remembered changes of one store.

    :ivar index: index of the newest change.
    :ivar bytes: size of all rows.
    :ivar fresh: changes that the listener is to be told next.
    :ivar missed: changes that went by unseen, of those that are to be told next.
    :ivar forgotten_until: the time of the newest change that was forgotten with its whole
        directory, or of the first after a gap; 0: there was none.
    :ivar lost: the index of the newest of these.
    """

    def __init__(self) -> None:
        self.times = IndexTimes()
        self.rates = ChangeRates()
        self.index = 0
        self.bytes = 0
        self.fresh: list[Change] = []
        self.missed = 0
        self.rows: dict[str, _Row] = {}
        self.forgotten_until = 0
        self.lost = 0
        # Time from which on the next change is stamped; 1, so that an unknown time (0) never is.
        self._due_ms = 1
        self._is_behind_gap = False

    def miss(self, missed: Missed) -> None:
        """Note that changes went by unseen."""
        self.missed += missed.last + 1 - missed.first
        self.index = self.lost = missed.last
        for row in self.rows.values():
            row.lost = missed.last
        self._is_behind_gap = True
        self._due_ms = 1

    def add(self, changes: list[Change]) -> None:
        """
        Remember all changes of one index; this loop is what a write pays.

        :param changes: at least one; a refresh comes alone.
        """
        first = changes[0]
        self.index, time_ms = first[0], first[1]
        if time_ms >= self._due_ms:
            self._stamp(self.index, time_ms)
        if first[6] & REFRESHED:
            return
        rows, total = self.rows, 0
        counts = self.rates.add(time_ms, len(changes))
        for change in changes:
            path, size = change[3], change[7]
            end = path.find("/", 1, NAME_MAX)
            if end > 0:
                name = path[:end]
                end = path.find("/", end + 1, NAME_MAX)
                directory = path[:end] if end > 0 else name
            else:
                name = path[:NAME_MAX] if change[6] & IS_DIRECTORY else TOP
                directory = name
            if directory in counts:
                counts[directory] += 1
            elif len(counts) < DIRECTORIES_MAX:
                counts[directory] = 1
            row = rows.get(name)
            if row is None:
                row = rows[name] = _Row(
                    name, since=self.forgotten_until, lost=self.lost
                )
                total += _DIRECTORY_BYTES
            row.changes.append(change)
            row.bytes += size
            total += size
        self.bytes += total

    def _stamp(self, index: int, time_ms: int) -> None:
        """Note the time of a change, which is about a minute behind the one before."""
        if self._is_behind_gap:
            self._is_behind_gap = False
            self.forgotten_until = time_ms
            for row in self.rows.values():
                row.since = time_ms
        self.times.add(index, time_ms)
        self._due_ms = time_ms + STEP_MS

    def forget(self, row: _Row, wanted_bytes: int) -> int:
        """
        Forget the oldest changes of a row, and the row if nothing is left.

        :returns: the bytes that are free now.
        """
        before = row.bytes
        row.forget(wanted_bytes)
        freed = before - row.bytes
        if not row.changes:
            freed = before
            del self.rows[row.name]
            self.forgotten_until = max(self.forgotten_until, row.since)
            self.lost = max(self.lost, row.lost)
        self.bytes -= freed
        return freed

    def around(self, path: str) -> list[_Row]:
        """Find the rows that may have changes at or below a path."""
        end = path.find("/", 1, NAME_MAX)
        if end > 0:
            names = [path[:end]]
        elif path in {TOP, ""}:
            return list(self.rows.values())
        else:
            names = [TOP, path[:NAME_MAX]]  # a key at the top, or a directory
        return [row for name in names if (row := self.rows.get(name))]


class ChangeMemory:
    """
    The changes of both stores, limited to some bytes in all.

    :ivar feed: stores append to it what they note.
    """

    def __init__(self, *, clock: IReactorTime, bytes_max: int) -> None:
        self.feed: list[Noted] = []
        self._clock = clock
        self._bytes_max = bytes_max
        self._timers = Timers(clock, self._failed)
        self._call: IDelayedCall | None = None  # takes what one turn has left
        self._listener: Listener | None = None
        self._stores: dict[Root, StorePast] = {"v2": StorePast(), "v3": StorePast()}

    @property
    def bytes(self) -> int:
        """Bytes that are taken now."""
        return sum([past.bytes for past in self._stores.values()])

    def start(self) -> None:
        """Begin to take what the stores note."""
        self._timers.every(TAKE_SECONDS, self._look)

    def _failed(self, failure: Failure) -> None:
        """Log a fault of ours, and go on: the feed would grow without end."""
        _log.failure("error while recording key changes for the web UI", failure)
        self.start()

    def stop(self) -> None:
        """Take nothing more."""
        self._timers.stop()
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def listen(self, listener: Listener | None) -> None:
        """Have new changes told, at most ten times a second; there is one listener, or none."""
        self._listener = listener

    # -- questions ----------------------------------------------------------------------

    def past(self, root: Root) -> StorePast:
        """Take all that was noted so far, and look at one store."""
        while self.feed:
            self._take_some()
        return self._stores[root]

    def since(self, root: Root, path: str) -> int | None:
        """The time from which on all changes of a path are remembered; None: all are."""
        past = self.past(root)
        rows = past.around(path)
        return max([row.since for row in rows], default=past.forgotten_until) or None

    def lost(self, root: Root, path: str) -> int:
        """The highest index of a change at or below a path that may be forgotten; 0: none."""
        past = self.past(root)
        return max([row.lost for row in past.around(path)], default=past.lost)

    def reach(self, root: Root) -> list[tuple[str, int]]:
        """
        List the directories at the top, those with most changes first, each with the time from
        which on all its changes are remembered.
        """
        past = self.past(root)
        begun = past.times.since or 0
        rows = sorted(past.rows.values(), key=lambda row: row.bytes, reverse=True)
        return [(row.name, row.since or begun) for row in rows]

    def of_key(self, root: Root, path: str, modified: int) -> dict[str, object]:
        """
        Describe the past of a key or directory: ``changed``, ``changes``, ``changes_since``.

        :param modified: the index or revision at which it was last changed; 0: unknown.
        """
        changes = self.changes_of(root, path)
        changed: dict[str, object] = {}
        if changes and changes[0]["index"] == modified:
            changed = {name: changes[0][name] for name in ("time", "action")}
        elif modified:
            times = self.past(root).times
            time_ms = times.time_of(modified)
            changed = {"before": times.since} if time_ms is None else {"time": time_ms}
        return {
            "changed": changed,
            "changes": changes,
            "changes_since": self.since(root, path),
        }

    def changes_of(
        self, root: Root, path: str, *, most: int = 50
    ) -> list[dict[str, object]]:
        """
        The last changes of a key or directory as JSON, newest first.

        Among them are removals of the directories that it was in.
        """
        found = [
            change
            for row in self.past(root).around(path)
            for change in row.changes
            if path.startswith(change[3])
            and (
                change[3] == path
                or (removes_directory(change) and path[len(change[3])] == "/")
            )
        ]
        found.sort(key=_index, reverse=True)
        del found[fitting((len(change[3]) for change in found), most) :]
        return [change_json(root, change, text_max=LONG_BYTES) for change in found]

    def newest(
        self, root: Root, *, below: str, before: int | None = None, after: int = 0
    ) -> Iterator[list[Change]]:
        """
        Iterate over the changes at or below a path that are remembered now, newest first.

        :param before: only those of lower indexes; ``after``: of higher ones.
        :returns: in steps, each of which is short and may have found nothing.
        """
        past = self.past(root)
        before = past.index + 1 if before is None else before
        rows = [row.changes for row in past.around(below)]
        # There may be thousands of short rows, which are sorted faster than merged.
        short = [each for row in rows if len(row) < _SHORT_ROW for each in row]
        short.sort(key=_index)
        found: list[Iterator[Change]] = []
        for row in (short, *[row for row in rows if len(row) >= _SHORT_ROW]):
            begin = bisect_right(row, after, key=_index)
            end = bisect_left(row, before, key=_index)
            found.append(reversed(row[begin:end]))
        return _steps(merge(*found, key=_index, reverse=True), Selection(root, below))

    # -- taking -------------------------------------------------------------------------

    def tell(self) -> None:
        """Take and tell all that was noted so far, before another page listens."""
        while self.feed:
            self._take_some()
        self._tell()

    def _look(self) -> None:
        if self._call is None:
            self._turn()

    def _turn(self) -> None:
        self._call = None
        self._take_some()
        if self.feed:
            self._call = self._clock.callLater(0, self._turn)
        else:
            self._tell()

    def _tell(self) -> None:
        for root, past in self._stores.items():
            fresh, past.fresh = past.fresh, []
            missed, past.missed = past.missed, 0
            if (fresh or missed) and self._listener is not None:
                self._listener(root, fresh, missed)

    def _take_some(self) -> None:
        """Take as much of the feed as one turn has time for."""
        v2, v3 = self._stores["v2"], self._stores["v3"]
        number = taken = 0
        for number, noted in enumerate(self.feed, start=1):  # noqa: B007 -- read below
            if isinstance(noted, Missed):
                (v2 if noted.machine == "v2" else v3).miss(noted)
                continue
            if isinstance(noted, PastEvent):
                past, changes = v2, [of_event(noted)]
            else:
                past, changes = v3, of_revision(noted)
                past.missed += noted.count - len(changes)
            past.add(changes)
            if self._listener is not None:
                past.fresh += changes
            if v2.bytes + v3.bytes > self._bytes_max:
                self._make_room()
            taken += len(changes)
            if taken >= TAKEN_MAX:
                break
        del self.feed[:number]

    def _make_room(self) -> None:
        """
        Forget the oldest changes of the longest rows, of each no more than half.

        Rows are alike within a factor of two; of those the one that began first is taken.
        """
        room = min(self._bytes_max // 16, _ROOM_BYTES_MAX)
        wanted = self.bytes + room - self._bytes_max
        stores = sorted(self._stores.values(), key=lambda past: -past.bytes)
        while wanted > 0:
            longest = max([row.bytes for past in stores for row in past.rows.values()])
            for past in stores:
                long = [row for row in past.rows.values() if 2 * row.bytes > longest]
                for row in long:
                    if wanted > 0:
                        wanted -= past.forget(row, min(wanted, row.bytes // 2))


class Selection:
    """Selects changes at or below a path."""

    def __init__(self, root: Root, below: str) -> None:
        self._path = below
        self._prefix = below
        if root == "v2":
            self._prefix = f"{below.rstrip('/')}/"
        elif below and not below.endswith("/"):
            self._prefix = ""  # one key
        self._takes_all = below == (TOP if root == "v2" else "")

    def of(self, changes: Sequence[Change]) -> list[Change]:
        """Choose the changes that are selected, in the same order."""
        if self._takes_all:
            return list(changes)
        path, prefix = self._path, self._prefix
        return [
            change
            for change in changes
            if change[3] == path or (prefix and change[3].startswith(prefix))
        ]


def _steps(changes: Iterator[Change], selection: Selection) -> Iterator[list[Change]]:
    while step := list(islice(changes, _STEP_CHANGES)):
        yield selection.of(step)
