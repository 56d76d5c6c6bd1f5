"""
The reference history of the v3 store, against which responses are checked.

Every change and every response has a revision, so the linearization order is known. It
only has to be consistent with each response's contents and with real time.
"""

from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from kvd.store.mvcc.change_log import iter_changes
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.mvcc.machine import V3, run_to_completion
from kvd.store.mvcc.records import is_deletion, key_of, mod_revision_of
from kvd.store.mvcc.store import Store
from kvd.store.protobuf.messages import RangeRequest
from tests.simulator.event_log import BUMPED_MIN
from tests.simulator.invariants import Violated
from tests.support.watch_listener import Listener

if TYPE_CHECKING:
    from tests.simulator.member import CheckedRun

type State = dict[bytes, bytes]
"""The encoded key-value records of the store, by key."""


class RecordedResponse(NamedTuple):
    """
    A v3 response that a client received.

    :ivar wrote: True if the request was a write that created this revision.
    :ivar linearizable: True if it must be at least as new as all earlier responses.
    :ivar agrees: checks the response against the states before and at its revision.
    """

    what: str
    invoked: float
    returned: float
    revision: int
    wrote: bool
    linearizable: bool
    agrees: Callable[[State, State], bool]


class WatchSession(NamedTuple):
    """
    What one watcher received from one member.

    :ivar start: the watch's start revision.
    :ivar events: the received changes, each with its previous record or None.
    :ivar promises: the revision of each progress notification, and the number of events
        received before it.
    """

    name: str
    start: int
    prefix: bytes
    events: list[tuple[bytes, bytes | None]]
    promises: list[tuple[int, int]]


class V3History:
    """
    All v3 changes by revision, which every member must apply and publish identically.

    :ivar expects_copies: whether the revision may be bumped at any time.
    :ivar first: the first revision whose changes are known.
    """

    def __init__(self) -> None:
        self.expects_copies = False
        self.first = 2
        self._base: State = {}  # the state before revision ``first``
        self.changes: dict[int, list[bytes]] = {}
        self.responses: list[RecordedResponse] = []
        self.sessions: list[WatchSession] = []
        # by revision, filled during the final check
        self._states: dict[int, State] = {}

    @property
    def last(self) -> int:
        """The newest revision."""
        return next(reversed(self.changes), self.first - 1)

    def follow(self, v3: V3, name: str) -> None:
        """
        Check every change that a member applies or publishes. Its store must be empty.
        """
        applied, next_revision = 1, 2

        def record_change(store: Store) -> None:
            nonlocal applied
            # A store that replaces another one may lack the revisions in between.
            skipped_to = max(applied, store.log.first - 1)
            if skipped_to < store.revision and not store.log.at(skipped_to + 1):
                skipped_to += 1  # a revision bump
            if skipped_to > applied and self._may_bump_to(skipped_to):
                self.changes[skipped_to] = []  # the bump leaves every key as it is
            elif skipped_to > applied:
                self._start_at_compaction(v3)
            for revision in range(skipped_to + 1, store.revision + 1):
                self._check(revision, list(iter_changes(store.log.at(revision))), name)
            applied = store.revision

        def watch_again() -> None:
            """Continue after a snapshot replaced the history that the watch needed."""
            nonlocal next_revision
            next_revision = v3.revision + 1
            v3.watchers.watch(EVERYTHING, position=next_revision, listener=listener)

        def delivered(changes: list[bytes], _up_to: int) -> bool:
            nonlocal next_revision
            for revision, group in _by_revision(changes):
                if revision != next_revision:
                    raise Violated(
                        f"{name} tells {revision} where {next_revision} was due"
                    )
                next_revision += 1
                self._check(revision, group, name)
            return True

        v3.observe_changes(record_change)
        listener = Listener(on_changes=delivered, on_compacted=watch_again)
        v3.watchers.watch(EVERYTHING, position=2, listener=listener)

    def _may_bump_to(self, revision: int) -> bool:
        """
        Return whether a recovery may jump to a revision that is not in the history yet.

        A forced start that fails after saving its bump is repeated, and bumps again.
        """
        is_recovering = self.last < BUMPED_MIN or self.changes.get(self.last) == []
        may_bump = is_recovering or self.expects_copies
        return may_bump and revision >= max(BUMPED_MIN, self.last + 1)

    def _start_at_compaction(self, v3: V3) -> None:
        """Start the history at the compacted revision of a restored cluster."""
        revision = v3.compacted_revision
        if revision > self.last and not self.changes:
            found = run_to_completion(
                v3.reader.evaluate_range(
                    RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
                )
            )
            self._base = {key_of(record): record for record in found.records}
            self.first = revision + 1

    def _check(self, revision: int, changes: list[bytes], name: str) -> None:
        """
        Compare a revision's changes with the history, or append them if they are new.
        """
        if revision < self.first:
            return
        if revision > self.last + 1:
            raise Violated(f"{name} has {revision} where {self.last + 1} was due")
        known = self.changes.setdefault(revision, changes)
        if known != changes:
            raise Violated(f"{name} has other changes at revision {revision}")

    def states(self) -> Iterator[tuple[int, State, State]]:
        """Yield each revision with the states before and at it."""
        if self.first > 2:
            yield 1, {}, {}  # a member that has only just joined has no base yet
        before = self._base
        yield self.first - 1, before, before
        for revision, changes in self.changes.items():
            state = dict(before)
            for change in changes:
                if is_deletion(change):
                    state.pop(key_of(change), None)
                else:
                    state[key_of(change)] = change
            yield revision, before, state
            before = state

    def state_at(self, revision: int) -> State | None:
        """Return the keys at a revision during the final check, or None if unknown."""
        return self._states.get(revision)

    # -- Final checks ------------------------------------------------------------------

    def check(self) -> None:
        """
        Check all recorded responses and watch sessions against the history.

        :raises Violated: one of them contradicts the history.
        """
        self._check_order()
        waiting = sorted(self.responses, key=attrgetter("revision"), reverse=True)
        states = self._states
        for revision, before, state in self.states():
            states[revision] = state
            while waiting and waiting[-1].revision == revision:
                response = waiting.pop()
                if not response.agrees(before, state):
                    raise Violated(f"v3: an answer that never was true: {response}")
        if waiting:
            raise Violated(
                f"v3: an answer from a revision that never was: {waiting[-1]}"
            )
        for session in self.sessions:
            self._check_session(session, states)

    def _check_order(self) -> None:
        """Check that no response is older than one that returned before its request."""
        returned = sorted(self.responses, key=attrgetter("returned"))
        newest = at = 0
        for response in sorted(self.responses, key=attrgetter("invoked")):
            while at < len(returned) and returned[at].returned < response.invoked:
                newest = max(newest, returned[at].revision)
                at += 1
            if response.linearizable and response.revision < newest + response.wrote:
                raise Violated(
                    f"v3: not linearizable: {response}, but {newest} was known"
                )

    def _check_session(self, session: WatchSession, states: dict[int, State]) -> None:
        due = [
            change
            for revision, changes in self.changes.items()
            for change in changes
            if revision >= session.start and key_of(change).startswith(session.prefix)
        ]
        # A watch may start at the compacted revision, whose changes this history lacks.
        events = [
            event for event in session.events if mod_revision_of(event[0]) >= self.first
        ]
        delivered = [change for change, _ in events]
        if delivered != due[: len(delivered)]:
            raise Violated(f"v3: {session.name} was told {delivered}, due was {due}")
        if delivered and len(delivered) < len(due):
            last = mod_revision_of(delivered[-1])
            if mod_revision_of(due[len(delivered)]) == last:
                raise Violated(f"v3: {session.name} was told a part of revision {last}")
        for revision, count in session.promises:
            received = sum(mod_revision_of(change) <= revision for change in due)
            if count < received:
                raise Violated(
                    f"v3: {session.name} has heard {count} changes, "
                    "and was promised all "
                    f"{received} up to revision {revision}"
                )
        for change, before in events:
            state = states.get(mod_revision_of(change) - 1, {})
            if before is not None and state.get(key_of(change)) != before:
                raise Violated(f"v3: {session.name} was told a wrong previous record")


def _by_revision(changes: Iterable[bytes]) -> Iterator[tuple[int, list[bytes]]]:
    group: list[bytes] = []
    for change in changes:
        if group and mod_revision_of(group[0]) != mod_revision_of(change):
            yield mod_revision_of(group[0]), group
            group = []
        group.append(change)
    if group:
        yield mod_revision_of(group[0]), group


def hashes(run: CheckedRun, revision: int) -> tuple[int, int]:
    """Return a member's HashKV hash at a revision, and its compacted revision."""
    return run_to_completion(run.v3.reader.hash_kv(revision))
