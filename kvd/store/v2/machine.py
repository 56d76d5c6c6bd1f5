"""The state machine of etcd's v2 store."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from functools import partial

from kvd.errors import RequestError, StorageError
from kvd.store.state_machine import (
    ChecksumSteps,
    InternalWrite,
    MissedChanges,
    RestoreSteps,
    Section,
)
from kvd.store.v2 import checksum, mutations, snapshot
from kvd.store.v2.auth import INSUFFICIENT, Auth
from kvd.store.v2.commands import (
    Command,
    Op,
    Principal,
    decode_command,
    encode_command,
    is_import,
)
from kvd.store.v2.events import Event
from kvd.store.v2.history import HistoryEvent
from kvd.store.v2.stats import StoreStats
from kvd.store.v2.store import Store
from kvd.store.v2.tree import Node
from kvd.store.v2.watchers import Callback, Watcher, WatchResult

# Maximum number of nodes that one Sync entry removes, and of Sync entries that are proposed
# at a time: a million keys that expire together must not stop the reactor.
EXPIRE_MAX = 500
SYNCS_MAX = 8
# Members of removed directories freed after a batch, about a tenth of a millisecond.
FREED_AT_PUBLISH = 1000
UNAUTHORIZED = 110
_IMPORT_LEVEL = 5
_UNCHECKED = Principal()
# The counters of the cluster's own writes, by action.
_COUNTERS = {"create": "creates", "update": "updates", "delete": "deletes"}

_OPERATIONS: dict[Op, Callable[[Store, Command, int], object]] = {
    Op.SET: mutations.set_,
    Op.CREATE: mutations.create,
    Op.CREATE_IN_ORDER: mutations.create_in_order,
    Op.UPDATE: mutations.update,
    Op.COMPARE_AND_SWAP: mutations.compare_and_swap,
    Op.DELETE: mutations.delete,
    Op.COMPARE_AND_DELETE: mutations.compare_and_delete,
    Op.SYNC: mutations.expire,
    Op.IMPORT: mutations.import_node,
}


class V2:
    """
    The v2 machine: writes come through the log, gets and watches are local.

    ``apply`` answers an :class:`Event` or a :class:`RequestError` (returned, not
    raised), and a tuple of Events for a Sync.

    :param auth: the permissions of writers; None: every client may write everything.
    """

    name = "v2"
    required = True
    since_feature_level = 1

    def __init__(self, history_max: int = 1000, auth: Auth | None = None) -> None:
        self._store = Store(history_max)
        self._auth = Auth() if auth is None else auth

    @property
    def index(self) -> int:
        """The etcd index."""
        return self._store.index

    @property
    def revision(self) -> int:
        """See ``Revisioned``: the etcd index."""
        return self._store.index

    @property
    def stats(self) -> StoreStats:
        return self._store.stats

    @property
    def history_first_index(self) -> int:
        """The oldest index that a watch may still ask for."""
        return self._store.index + 1 - len(self._store.history)

    # -- the log --

    def needs_feature_level(self, body: bytes) -> int:
        """See ``Growing``: imports were added later."""
        return _IMPORT_LEVEL if is_import(body) else self.since_feature_level

    def set_feature_level(self, feature_level: int) -> None:
        """See ``Growing``: the snapshot format is the same at every level."""

    def apply(self, *, index: int, time_ns: int, body: bytes) -> object:
        del index  # etcd's own index counts steps, not entries
        try:
            command = decode_command(body)
        except RequestError as error:
            return error
        store = self._store
        if store.disposal:
            store.disposal.free()
        if self._auth.enabled and not self._is_allowed(command):
            return RequestError(UNAUTHORIZED, INSUFFICIENT)
        return _OPERATIONS[command.op](store, command, time_ns)

    def _is_allowed(self, command: Command) -> bool:
        """
        Check permissions again at apply, unless the check at the request still holds.
        """
        auth = self._auth
        by = command.by or _UNCHECKED
        if command.op is Op.IMPORT:
            return auth.is_root(by)
        return (
            by.index == auth.index
            or command.op is Op.SYNC
            or auth.check_access(
                by, command.requested_path, write=True, recursive=command.recursive
            ).allowed
        )

    def bump_revision(self, revision: int) -> Generator[None, None, None]:
        """See ``Revisioned``."""
        yield
        self._store.skip_to(revision)

    def internal_writes(self, writes: Sequence[InternalWrite]) -> None:
        """
        Add one index and one place in the history for each; clients never see them.
        """
        store = self._store
        stats = store.stats
        for write in writes:
            if write.action == "get":
                stats.count_get(ok=write.ok)
                continue
            if write.ok:
                store.index += 1
                store.history.append(None)
            counter = _COUNTERS.get(write.action, "sets")
            counter += "_success" if write.ok else "_fail"
            setattr(stats, counter, getattr(stats, counter) + 1)

    @property
    def is_publishing(self) -> bool:
        """True while watchers have yet to receive events that were applied."""
        return self._store.hub.is_publishing

    def publish(self) -> bool:
        self._store.disposal.free(FREED_AT_PUBLISH)
        return self._store.hub.publish()

    def due(self, *, time_ns: int) -> Sequence[bytes]:
        """The Sync commands that expire what is due, within bounds."""
        due = self._store.expiries.due(time_ns, limit=EXPIRE_MAX * SYNCS_MAX)
        if not due:
            return ()
        sync = Command(Op.SYNC, "", expiration_ns=time_ns, limit=EXPIRE_MAX)
        return (encode_command(sync),) * -(-due // EXPIRE_MAX)

    def snapshot(self) -> Section:
        captured = snapshot.capture(self._store)
        return Section(self.name, snapshot.VERSION, snapshot.encode(captured))

    def compute_checksum(self) -> ChecksumSteps:
        """
        Compute a checksum of the etcd index and the tree.

        It leaves out the history, whose length each member chooses, and the counters, on
        which no client relies: a difference there must not stop a member.
        """
        store = self._store
        store.epoch += 1
        return checksum.compute_checksum(store.index, store.root)

    def prepare_restore(self, *, version: int, chunks: Iterable[bytes]) -> RestoreSteps:
        """
        Read a snapshot that replaces the store.

        Watchers that live on get the events that the new history has for them; those that
        would miss some are ended (called with None), never skipped silently.
        """
        if version != snapshot.VERSION:
            raise StorageError(
                f"the snapshot's v2 section has unknown version {version}"
            )
        replace_store = yield from snapshot.decode_snapshot(self._store, chunks)
        return partial(self._replace, replace_store)

    def _replace(self, replace_store: Callable[[], None]) -> None:
        store = self._store
        seen = store.index
        replace_store()
        first = self.history_first_index
        if seen + 1 < first:
            store.hub.drop_before(first)
        since = max(seen + 1, first)
        store.hub.catch_up(store.history.since(since, last=store.index))
        if store.observer is not None:
            if since > seen + 1:
                store.observer(MissedChanges(self.name, seen + 1, since - 1))
            for past in store.history.since(since, last=store.index):
                if past is not None:
                    store.observer(past)

    def observe_changes(
        self, note: Callable[[HistoryEvent | MissedChanges], object]
    ) -> None:
        """
        Call ``observer`` with each event from now on, also with those that a snapshot brings.

        :param observer: called while entries are applied, so that it must be as quick as
            ``append`` of a list.
        """
        self._store.observer = note

    def on_expired(self, note: Callable[[Event], object]) -> None:
        """Call ``observer`` with each event of a node whose time was over, as it is removed."""
        self._store.on_expired = note

    # -- local reads --

    # ``sorted`` is the parameter's name in etcd's API.
    def get(self, path: str, *, recursive: bool, sorted: bool) -> Event:
        """
        Read a node.

        :raises RequestError: 100, 104.
        """
        return self._store.get(path, recursive=recursive, ordered=sorted)

    def find(self, path: str) -> Node:
        """
        Find a node as the tree has it; it is no client's get, and not counted.

        :raises RequestError: 100, 104.
        """
        return self._store.find(path)

    def freeze(self) -> None:
        """Freeze the tree, so that nodes read in this turn stay as they are."""
        self._store.freeze()

    def watch(
        self,
        path: str,
        *,
        recursive: bool,
        stream: bool,
        since: int,
        callback: Callback,
    ) -> WatchResult:
        """
        Search the history and register a watcher, in one step.

        :param since: the first index of interest, 0 for what comes from now on.
        :param callback: called during :meth:`publish` with each Event (once, unless
            ``stream``), and with None if the watcher was dropped: nothing follows.
        :raises RequestError: 401, ``since`` is older than the history.
        """
        store = self._store
        store.stats.watch_requests += 1
        index = store.index
        since = since or index + 1
        event = store.history.search(path, recursive=recursive, since=since, last=index)
        if event is not None:
            return WatchResult(index, event, _cancel_noop)
        watcher = Watcher(
            path, recursive=recursive, stream=stream, since=since, callback=callback
        )
        return WatchResult(index, None, store.hub.add(watcher))


def _cancel_noop() -> None:
    """Cancel a watch that was answered out of the history: nothing is to be done."""
