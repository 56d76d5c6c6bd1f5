"""Local copies of a directory's keys that a watch keeps up to date."""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.client.errors import ClientError, Closed, LimitExceeded
from kvd.client.ownership import with_cleanup
from kvd.client.recipes.keys import (
    Tree,
    TreeWatch,
    normalize_directory,
    v2_style_key_api,
)
from kvd.client.timeouts import report_contention
from kvd.client.v2.errors import KeyNotFound
from kvd.client.v2.values import Event, LastEventOfTransaction, Node, Response
from kvd.client.v2.watch import Change, Relisted

T = TypeVar("T")
NODES_MAX: Final = 100_000
RETRY_SECONDS: Final = 5.0
"""The delay before a directory watch is retried after the server rejected it."""
_log = Logger()


@attrs.define(eq=False, repr=False)
class DirectoryView:
    """
    A local copy of a directory's keys that advances one change at a time.

    ::

        await view.load()
        while not wanted(view.nodes):
            await view.next_change()

    The view passes through every state in order. If it falls behind the retained
    history, it skips to the current state.

    :param deep: include all descendants, not only direct children.
    :param nodes_max: the maximum number of keys to track.
    :ivar nodes: the keys that have values, by full path, in no particular order.
    """

    _client: Tree
    _path: str
    _deep: bool = False
    _nodes_max: int = NODES_MAX
    _listed_seconds: float = attrs.field(default=0.0, init=False)
    _watch: TreeWatch | None = attrs.field(default=None, init=False)
    _closed: bool = attrs.field(default=False, init=False)
    nodes: dict[str, Node] = attrs.field(factory=dict, init=False)

    @property
    def is_started(self) -> bool:
        """True once the directory's keys have been loaded for the first time."""
        return self._watch is not None

    @property
    def index(self) -> int:
        """The etcd index up to which this copy is current, or 0 before it is loaded."""
        return (self._watch and self._watch.index) or 0

    @property
    def current_seconds(self) -> float:
        """The time at which this copy of the directory was last known to be current."""
        seconds = self._watch.current_seconds if self._watch is not None else None
        return self._listed_seconds if seconds is None else seconds

    @property
    def is_stale(self) -> bool:
        """True before the directory is loaded, and while its watch is stale."""
        return self._watch is None or self._watch.is_stale

    async def load(self) -> None:
        """
        Load the directory with a linearizable read, and start watching it.

        :raises Closed: the view or its client was closed.
        :raises LimitExceeded: the directory has too many keys.
        """
        prefix = f"{self._path}/"

        async def list_directory() -> Response:
            if self._closed:
                raise Closed("the directory watch is closed")
            self._listed_seconds = self._client.clock.seconds()
            return await self._client.get(prefix, recursive=self._deep, quorum=True)

        try:
            found = await self._client.retries.until_response(list_directory)
        except KeyNotFound as absent:
            index = absent.index
        else:
            index = found.etcd_index
            self._load_listing(found.node)
        self._watch = self._client.watch(prefix, recursive=True, after_index=index)
        if self._closed:
            self._watch.close()

    def next_change(self) -> Deferred[Change]:
        """
        Wait for the directory's next change, apply it to this copy, and fire with it.

        Only one call may be pending at a time.

        :raises Closed: the view or its client was closed.
        :raises LimitExceeded: the directory has too many keys. The view is then
            unusable.
        """
        if self._watch is None:
            raise RuntimeError("the directory watch has not been started")
        return self._watch.next().addCallback(self._apply_change)

    async def wait_for(
        self, find: Callable[[dict[str, Node]], T | None], reason: str
    ) -> T:
        """
        Watch the directory until ``find`` returns a result, then close the view.

        :param find: called with the nodes after each change. Returns None to keep
            waiting.
        :param reason: why the caller is waiting, for the error if it times out.
        """

        async def watch_until_found() -> T:
            await self.load()
            while (result := find(self.nodes)) is None:
                report_contention(reason)
                await self.next_change()
            return result

        return await with_cleanup(self.close, watch_until_found())

    def close(self) -> None:
        """Stop watching the directory. A pending :meth:`next_change` fails."""
        self._closed = True
        if self._watch is not None:
            self._watch.close()

    def _apply_change(self, change: Change) -> Change:
        if isinstance(change, Relisted):
            self._load_listing(change.node)
            return change
        if isinstance(change, LastEventOfTransaction):
            for earlier in change.earlier:
                self._apply_event(earlier)
        self._apply_event(change)
        self._check_key_count_limit()
        return change

    def _apply_event(self, event: Event) -> None:
        if event.node.dir and event.action == "update":
            # Only the directory's TTL has changed, not its contents.
            pass
        elif event.removed or event.node.dir:
            self._remove_subtree(event.node.key)
        elif self._is_within_watched_depth(event.node):
            self.nodes[event.node.key] = event.node

    def _remove_subtree(self, key: str) -> None:
        """Remove a key from the view or, for a directory, all keys under it."""
        if self.nodes.pop(key, None) is None:
            below = f"{key}/" if key != "/" else key
            self.nodes = {
                name: node
                for name, node in self.nodes.items()
                if not name.startswith(below)
            }

    def _load_listing(self, directory: Node | None) -> None:
        found = directory.walk() if directory is not None else ()
        self.nodes = {
            node.key: node
            for node in found
            if not node.dir and self._is_within_watched_depth(node)
        }
        self._check_key_count_limit()

    def _check_key_count_limit(self) -> None:
        if len(self.nodes) > self._nodes_max:
            raise LimitExceeded(
                f"the watched directory has more than {self._nodes_max} keys"
            )

    def _is_within_watched_depth(self, node: Node) -> bool:
        return self._deep or node.key.rpartition("/")[0] == self._path


def call_listener(listener: Callable[..., object], *arguments: object) -> None:
    """Call a listener, and log any exception instead of propagating it."""
    try:
        listener(*arguments)
    except Exception:  # noqa: BLE001 -- a listener must not stop the watch
        _log.failure("a directory change callback raised an exception")


@attrs.define(eq=False, repr=False)
class LiveDirectory:
    """
    Tracks a directory in the background, across member and connection failures.

    This is the base class of ``Instances`` and ``ConfigWatcher``.

    ::

        new -- start --> listing -- listed --> watching <--- 5 s ---> rejected
                            `-- rejected --> new

    The last state is kept while the cluster is unreachable or rejects the watch.

    :ivar problem: the error that currently prevents updates, or None.
    """

    _client: Tree = attrs.field(converter=v2_style_key_api)
    _path: str
    _deep: bool
    _nodes_max: int
    problem: ClientError | None = attrs.field(default=None, init=False)
    _view: DirectoryView | None = attrs.field(default=None, init=False)
    _current_seconds: float | None = attrs.field(default=None, init=False)
    _running: Deferred[None] | None = attrs.field(default=None, init=False)
    _ready: Deferred[None] | None = attrs.field(default=None, init=False)
    _is_notifying: bool = attrs.field(default=False, init=False)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._path!r}>"

    def __attrs_post_init__(self) -> None:
        self._path = normalize_directory(self._client, self._path).rstrip("/")

    @property
    def age_seconds(self) -> float:
        """
        The seconds since the data was last known to be current. Initially infinite.

        In normal operation, this is at most twice the client's ``watch_idle_seconds``
        plus the duration of one request.
        """
        if self._current_seconds is None:
            return float("inf")
        if self._view is not None and self._view.is_started:
            self._current_seconds = self._view.current_seconds
        return max(0.0, self._client.clock.seconds() - self._current_seconds)

    @property
    def is_stale(self) -> bool:
        """
        True if the data may be outdated; see :attr:`kvd.client.v3.Watch.is_stale`.

        .. versionadded:: 2.0
        """
        return self._view is None or self.problem is not None or self._view.is_stale

    def start(self) -> Deferred[None]:
        """
        Start tracking, and fire when the initial state has been loaded.

        Failures are retried. Canceling the Deferred closes this object.

        :raises kvd.client.ClientError: the server rejected the request, or there are
            too many keys. You can call this method again.
        """
        if self._running is not None:
            raise RuntimeError("the directory watch has already been started")
        ready: Deferred[None] = Deferred(lambda _: self._stop_watching())
        self._ready = ready
        self._running = running = Deferred.fromCoroutine(self._watch_with_retries())
        running.addErrback(lambda failure: failure.trap(CancelledError))
        return ready

    def close(self) -> None:
        """
        Stop watching the directory, but keep the keys that were last seen.

        A pending :meth:`start` fails.
        """
        self._stop_watching()
        self._fire_start_deferred(Closed("the directory watch is closed"))

    def _apply_change(self, view: DirectoryView, change: Change | None) -> None:
        """
        Handle a change to the watched directory. Overrides must not raise.

        :param view: the directory's current keys.
        :param change: the latest change, or None if the whole directory was just read,
            either initially or after an error.
        """
        raise NotImplementedError

    def _stop_watching(self) -> None:
        running, self._running = self._running, None
        if self._view is not None:
            self._view.close()
        if running is not None and not self._is_notifying:
            running.cancel()

    def _fire_start_deferred(self, problem: ClientError | None) -> None:
        ready, self._ready = self._ready, None
        if ready is not None and not ready.called:
            if problem is None:
                ready.callback(None)
            else:
                ready.errback(problem)

    async def _watch_with_retries(self) -> None:
        while True:
            self._view = view = DirectoryView(
                self._client, self._path, deep=self._deep, nodes_max=self._nodes_max
            )
            try:
                await self._follow_changes(view)
            except Closed as problem:
                # This coroutine is about to return. Clear the reference to it first, so
                # that a callback that calls close() does not cancel it while it runs.
                self._running = None
                self._fire_start_deferred(problem)
                return
            except ClientError as problem:
                view.close()
                if view.is_started:
                    self._current_seconds = view.current_seconds
                if self._ready is not None:
                    self._running = None
                    self._fire_start_deferred(problem)
                    return
                if self.problem is None:
                    _log.warn(
                        "cannot watch {path}, will retry: {problem}",
                        path=self._path,
                        problem=problem,
                    )
                self.problem = problem
                await deferLater(self._client.clock, RETRY_SECONDS)

    async def _follow_changes(self, view: DirectoryView) -> None:
        await view.load()
        self._current_seconds = view.current_seconds
        self.problem = None
        self._dispatch_directory_change(view, None)
        self._fire_start_deferred(None)
        while True:
            self._dispatch_directory_change(view, await view.next_change())

    def _dispatch_directory_change(
        self, view: DirectoryView, change: Change | None
    ) -> None:
        self._is_notifying = True
        try:
            self._apply_change(view, change)
        finally:
            self._is_notifying = False
