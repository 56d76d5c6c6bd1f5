"""
The watchers of the store, and the rounds in which they hear of changes.

Every watcher has one position, the next revision that it has to hear of. Those that are up
to date go through new changes together, in the *live* round; those that are behind go
through the log together, in a *late* round, until they are up to date and join the others.
There are two of these, so that a client that comes back after a moment does not wait for
others that read a long history::

    log      ... 41 42 43 44 ... 97 98 99
                    ^late       ^late   ^live round
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, TypeAlias

from kvd.store.mvcc.interval_tree import IntervalTree
from kvd.store.mvcc.intervals import Interval
from kvd.store.mvcc.records import key_of, mod_revision_of
from kvd.store.mvcc.store import Store

Callback: TypeAlias = Callable[[list[bytes], int], bool]
"""
Takes the next changes of a watcher: whole revisions, in their order, each change once. Other
watchers may get the same list.

The number is the revision up to which the watcher has then heard everything. If the callback
returns false, it does not take the changes now: the watcher leaves its round, and is behind
from the first of them on.

An empty list is the end: what the watcher should have heard next was compacted, or, with
``FAILED`` for a revision, could not be told because of a bug of ours.
"""

FAILED: Final = -1

NEVER: Final = 1 << 62
"""A revision behind all others."""

MATCHES_MAX: Final = 2_000
"""Maximum work of one step: changes that are looked at, and watchers found for them."""

PREFIX_LENGTHS_MAX: Final = 64
"""Maximum number of lengths of prefixes: each change is looked up once for each length."""

CALLBACKS_MAX: Final = 500
"""Maximum number of callbacks in one step; each of them may write to a socket."""

DELIVERY_BUDGET: Final = 10_000
"""
Maximum work of these callbacks, about: changes that they are told, and KiB of them. Lists of
more than ``MATCHES_MAX`` do not count, since they are encoded in later turns.
"""


class Watcher:
    """
    A watcher of an interval.

    :ivar position: the next revision that it has to hear of, if it is in no round, or if
        that is ahead of its round's.
    :ivar callback: None once it has ended.
    """

    __slots__ = ("callback", "position", "within")

    def __init__(self, within: Interval, *, position: int, callback: Callback) -> None:
        self.within: Final = within
        self.position = position
        self.callback: Callback | None = callback


class _WatcherIndex:
    """
    Watchers by what they watch, so that a change need not look at all of them.

    Most watch one key, or all keys with a prefix; the other intervals are in a tree, and
    watchers of the same interval are looked at together.
    """

    def __init__(self) -> None:
        self.size = 0
        self._groups: dict[Interval, dict[Watcher, None]] = {}
        self._keys: dict[bytes, Interval] = {}
        # The watched prefixes by their length.
        self._prefixes: dict[int, dict[bytes, Interval]] = {}
        self._others = IntervalTree()

    def add(self, watcher: Watcher) -> None:
        within = watcher.within
        group = self._groups.get(within)
        if group is None:
            group = self._groups[within] = {}
            least, end = within
            if end == least + b"\0":
                self._keys[least] = within
            elif (
                end is not None
                and end == prefix_range_end(least)
                and (
                    len(least) in self._prefixes
                    or len(self._prefixes) < PREFIX_LENGTHS_MAX
                )
            ):
                self._prefixes.setdefault(len(least), {})[least] = within
            else:
                self._others.add(within)
        group[watcher] = None
        self.size += 1

    def has(self, watcher: Watcher) -> bool:
        return watcher in self._groups.get(watcher.within, {})

    def remove(self, watcher: Watcher) -> bool:
        """Remove a watcher; False if it is not here."""
        within = watcher.within
        group = self._groups.get(within)
        if group is None or watcher not in group:
            return False
        del group[watcher]
        self.size -= 1
        if not group:
            del self._groups[within]
            least = within[0]
            prefixes = self._prefixes.get(len(least), {})
            if self._keys.get(least) == within:
                del self._keys[least]
            elif prefixes.get(least) == within:
                del prefixes[least]
                if not prefixes:
                    del self._prefixes[len(least)]
            else:
                self._others.remove(within)
        return True

    def matching(self, key: bytes) -> list[dict[Watcher, None]]:
        """The groups of watchers that watch a key."""
        found = []
        within = self._keys.get(key)
        if within is not None:
            found.append(self._groups[within])
        size = len(key)
        for length, prefixes in self._prefixes.items():
            if length <= size:
                within = prefixes.get(key[:length])
                if within is not None:
                    found.append(self._groups[within])
        found += [self._groups[other] for other in self._others.containing(key)]
        return found

    def group(self, within: Interval) -> dict[Watcher, None]:
        """The watchers of an interval."""
        return self._groups.get(within, {})

    def all(self) -> list[Watcher]:
        return [watcher for group in self._groups.values() for watcher in group]


class WatcherGroup:
    """
    Watchers that go through the changes of the store together.

    :param matches_max: see :data:`MATCHES_MAX`.
    :ivar position: the next revision whose changes are to be looked at.
    :ivar first_undelivered: the first revision that a watcher did not take since this was last reset.
    """

    def __init__(self, position: int, *, matches_max: int) -> None:
        self.position = position
        self._matches_max: Final = matches_max
        self.first_undelivered = NEVER
        self._index = _WatcherIndex()
        self._gathered: dict[Watcher, list[bytes]] = {}
        # Changes that are still to be looked at, of a revision with several.
        self._left: Iterator[bytes] | None = None
        # For a revision with very many changes: those that were looked at, by watched interval.
        self._shared: dict[Interval, list[bytes]] | None = None
        self._first_gathered = position

    @property
    def has_pending_changes(self) -> bool:
        """True if some of the watchers have yet to hear of revisions before ``position``."""
        return bool(self._gathered) or self._left is not None

    @property
    def first_unsent(self) -> int:
        """The first revision that some of the watchers have yet to hear of."""
        return self._first_gathered if self.has_pending_changes else self.position

    def has(self, watcher: Watcher) -> bool:
        """True if a watcher is in this round."""
        return self._index.has(watcher)

    def may_join(self, watcher: Watcher) -> bool:
        """True if a watcher would miss nothing here."""
        return watcher.position >= self.position + (self._left is not None)

    def add(self, watcher: Watcher) -> None:
        """Add a watcher; see :meth:`may_join`."""
        self._index.add(watcher)

    def remove(self, watcher: Watcher) -> bool:
        """Remove a watcher, which hears nothing more; False if it is not in this round."""
        self._gathered.pop(watcher, None)
        return self._index.remove(watcher)

    def all(self) -> list[Watcher]:
        """All watchers, in any order."""
        return self._index.all()

    def cancel_compacted(self, first: int) -> None:
        """End the watchers whose next changes are not there any more."""
        if self.position >= first or self.has_pending_changes:
            return
        for watcher in self.all():
            if watcher.position < first:
                self._gathered[watcher] = []
        self.position = self._first_gathered = first

    def abandon(self) -> list[Watcher]:
        """Remove all watchers, in whatever state they are, and begin anew for others."""
        watchers = self.all()
        self._index = _WatcherIndex()
        self._gathered.clear()
        # Amid a revision nobody may join, so nobody misses the rest of it.
        self.position += self._left is not None
        self._left = self._shared = None
        return watchers

    def detach_from_store(self) -> None:
        """Keep what is left of a revision: the store that has it is about to be freed."""
        if self._left is not None:
            self._left = iter(list(self._left))

    def step(self, store: Store) -> bool:
        """
        Tell some of the watchers what comes next.

        :returns: whether there is more to tell.
        """
        if not self._index.size:
            self._gathered.clear()
            self._left = self._shared = None
            self.position = store.revision + 1
            return False
        if self._left is not None or not self._gathered:
            self._first_gathered = self.first_unsent
            self._collect_changes(store)
        if self._left is None:
            self._deliver()
        return self.has_pending_changes or self.position <= store.revision

    def _collect_changes(self, store: Store) -> None:
        """Find out who has to hear of the next revisions; each of them is taken whole."""
        budget = self._matches_max
        while budget > 0:
            left = self._left
            if left is None:
                if not store.log.first <= self.position <= store.revision:
                    return
                changes = store.log.at(self.position)
                if isinstance(changes, bytes):
                    budget -= self._match(changes)
                    self.position += 1
                    continue
                if len(changes) > self._matches_max:
                    if self._gathered:
                        return  # the changes gathered before are told first
                    self._shared = {}
                left = self._left = iter(changes.values())
            change = next(left, None)
            if change is None:
                self._left = None
                if self._shared is not None:
                    self._distribute_shared(self._shared)
                    return
                self.position += 1
            elif self._shared is not None:
                budget -= self._match_shared(self._shared, change)
            else:
                budget -= self._match(change)

    def _match_shared(self, shared: dict[Interval, list[bytes]], change: bytes) -> int:
        """
        Note one of very many changes, once for all watchers of the same interval.

        If each had a list of its own, a thousand watchers of a million keys would keep all
        others waiting for minutes.
        """
        groups = self._index.matching(key_of(change))
        for group in groups:
            within = next(iter(group)).within
            changes = shared.get(within)
            if changes is None:
                shared[within] = [change]
            else:
                changes.append(change)
        return 1 + len(groups)

    def _distribute_shared(self, shared: dict[Interval, list[bytes]]) -> None:
        """Complete a revision with very many changes."""
        for within, changes in shared.items():
            for watcher in self._index.group(within):
                if watcher.position <= self.position:
                    self._gathered[watcher] = changes
        self._shared = None
        self.position += 1

    def _match(self, change: bytes) -> int:
        """
        Note a change for the watchers of its key; returns the work that it has made.

        Long changes cost more, so that no watcher is told of too many bytes at one time.
        """
        cost = 1 + (len(change) >> 10)
        gathered = self._gathered
        for group in self._index.matching(key_of(change)):
            for watcher in group:
                if watcher.position <= self.position:
                    changes = gathered.get(watcher)
                    if changes is None:
                        gathered[watcher] = [change]
                    else:
                        changes.append(change)
            cost += len(group)
        return cost

    def _deliver(self) -> None:
        gathered = self._gathered
        revision = self.position - 1
        budget = DELIVERY_BUDGET
        for watcher in list(islice(gathered, CALLBACKS_MAX)):
            if budget <= 0:
                return
            changes = gathered.pop(watcher, None)
            if changes is None:  # a callback has removed the watcher
                continue
            if len(changes) <= self._matches_max:
                budget -= len(changes) + (sum(len(change) for change in changes) >> 10)
            callback = watcher.callback
            if not changes:
                self._index.remove(watcher)
            if callback is not None and not callback(changes, revision) and changes:
                watcher.position = mod_revision_of(changes[0])
                self.first_undelivered = min(self.first_undelivered, watcher.position)
                self._index.remove(watcher)


class Backlog:
    """
    Watchers that are behind.

    :param matches_max: see :data:`MATCHES_MAX`.
    :ivar waiting: the watchers that wait for the next round.
    :ivar group: the round of those that go through the log now; None: there is none.
    """

    def __init__(self, *, matches_max: int) -> None:
        self._matches_max: Final = matches_max
        self.waiting: dict[Watcher, None] = {}
        self.group: WatcherGroup | None = None

    @property
    def is_empty(self) -> bool:
        """True if no watcher is behind."""
        return self.group is None and not self.waiting

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher that may be here."""
        self.waiting.pop(watcher, None)
        if self.group is not None:
            self.group.remove(watcher)

    def current_group(self) -> WatcherGroup:
        """The round that is on its way, or a new one with all that wait."""
        if self.group is None:
            watchers, self.waiting = self.waiting, {}
            self.group = WatcherGroup(
                min([watcher.position for watcher in watchers]),
                matches_max=self._matches_max,
            )
            for watcher in watchers:
                self.group.add(watcher)
        return self.group


def prefix_range_end(prefix: bytes) -> bytes | None:
    """The first key behind all that begin with a prefix; None: there is none."""
    end = prefix.rstrip(b"\xff")
    return end[:-1] + bytes((end[-1] + 1,)) if end else None
