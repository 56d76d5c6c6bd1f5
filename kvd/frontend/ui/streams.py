"""The ``stream`` endpoint, which sends all live updates to a browser tab."""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Sequence
from functools import partial
from typing import Final, TypeAlias, cast

import attrs
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.base.timers import Timers
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.ui.change_history import ChangeHistory
from kvd.frontend.ui.change_summaries import (
    change_count_of,
    change_or_summary_json,
    first_index_of,
)
from kvd.frontend.ui.changes import (
    CHANGE_PATH,
    Change,
    Root,
    change_json,
    removes_directory,
)
from kvd.frontend.ui.cluster_page import ClusterPage
from kvd.frontend.ui.endpoints import (
    EventStream,
    Query,
    QueryError,
    clean_path,
    encode_sse_event,
)
from kvd.frontend.ui.events import ChangeFilter, EventListBuilder, parse_change_filter
from kvd.frontend.ui.live_changes import LiveChanges, encode_changes_event
from kvd.net.admission.scheduler import Scheduler
from kvd.net.http.exchange import BodySink

METRICS_INTERVAL_SECONDS: Final = 1.0
CAUGHT_UP_LINES: Final = 200
"""
Maximum number of event list lines that are replayed to a browser tab that reconnects.
"""

_CAUGHT_UP_TEXT: Final = 200
_KEY_TEXT: Final = 400
# Maximum number of changes that one live update reports for the key that a browser tab
# displays.
_KEY_CHANGES: Final = 3


Key: TypeAlias = tuple[Root, str]


def _displayed_key(query: Query) -> Key | None:
    """
    Return the key that a browser tab displays, or None if it shows none or the user may
    not read it.
    """
    path, viewer = query.string_param("key"), query.viewer
    if not path:
        return None
    if query.root == "v3":
        return ("v3", path) if viewer.can_read_v3(path) else None
    path = clean_path(path)
    return ("v2", path) if viewer.readable_tree.can_read(path) else None


@attrs.define(eq=False)
class BrowserTabStream:
    """
    The live update stream of one browser tab.

    Nothing is buffered for a tab that stops reading. When it resumes, it receives the
    number of changes that it missed.

    :ivar address: the client's network address.
    :ivar scope: the changes that the tab subscribed to, if any.
    :ivar key: the key whose individual changes the tab receives, if any.
    """

    is_idle = True

    _streams: LiveUpdateStreams
    address: str
    scope: ChangeFilter | None
    key: Key | None
    _outlet: BodySink
    _missed: int = 0
    _index: int = 0

    def try_send(self, message: bytes) -> bool:
        """
        Send a message unless the connection is blocked. Return whether it was sent.
        """
        if self._outlet.is_blocked:
            return False
        self._outlet.send(message)
        return True

    def send_changes(self, message: bytes, *, index: int, count: int) -> None:
        """
        Send a message with ``count`` key changes to the browser tab. If the tab is not
        reading, count the changes as missed instead.
        """
        self._index = index
        if not self.try_send(message):
            self._missed += count

    def resume(self) -> None:
        """Report the number of missed changes once the client is reading again."""
        if self._missed:
            missed, self._missed = self._missed, 0
            payload = encode_changes_event(
                [], index=self._index, count=0, missed=missed
            )
            self.send_changes(payload, index=self._index, count=missed)

    def stop(self) -> None:
        """Stop sending live updates to the browser tab, because it has disconnected."""
        self._streams.remove_stream(self)

    def finish(self) -> None:
        """
        Stop sending live updates to the browser tab, and end its response normally.
        """
        self._streams.remove_stream(self)
        self._outlet.end()

    def abort(self) -> None:
        """
        Abort the browser tab's connection, so that another client can open a live
        update stream.
        """
        self._streams.remove_stream(self)
        self._outlet.abort()


Group: TypeAlias = tuple[LiveChanges, dict[BrowserTabStream, None]]


@attrs.define(eq=False, slots=False)
class LiveUpdateStreams:
    """
    Manages the live update streams of all browser tabs, up to ``ui-streams-max``.

    At the limit, the address with the most streams loses its oldest one, so that one
    client cannot lock out the others. Tabs with the same path and permissions share one
    encoded message. When permissions change, all streams are closed, and the tabs
    reconnect under their new permissions.
    """

    _log = Logger()

    _member: MemberContext
    _scheduler: Scheduler
    _history: ChangeHistory
    _cluster: ClusterPage

    def __attrs_post_init__(self) -> None:
        self._permissions_version = self._current_permissions_version
        self._tabs: dict[BrowserTabStream, None] = {}
        self._groups: dict[ChangeFilter, Group] = {}
        self._keys: dict[Key, dict[BrowserTabStream, None]] = {}
        self._noticed_ms = 0
        self._timers = Timers(self._member.clock, self._on_error)

    def handle(self, query: Query) -> EventStream:
        """Open a live update stream, or fail with 429 if there are too many."""
        params, address = query.params, query.request.client.address
        streams_max = self._member.config.ui_streams_max
        if len(self._tabs) >= streams_max and not self._evict_stream_of_busiest_client(
            address
        ):
            raise QueryError(
                429,
                "too-many",
                "This member has too many live web UI connections (ui-streams-max).",
            )
        after = query.int_param("after", 0) if params.get("after") else None
        scope = parse_change_filter(query) if "below" in params else None
        tab = partial(BrowserTabStream, self, address, scope, _displayed_key(query))
        return EventStream(lambda outlet: self._start_stream(tab(outlet), after))

    def _evict_stream_of_busiest_client(self, address: str) -> bool:
        """
        Close the oldest live update stream of the client address that has the most.

        Return False instead unless that address has at least two more streams than
        ``address``.
        """
        counts = Counter(tab.address for tab in self._tabs)
        ((busiest, count),) = counts.most_common(1)
        if count <= counts[address] + 1:
            return False
        next(tab for tab in self._tabs if tab.address == busiest).abort()
        return True

    def _start_stream(
        self, tab: BrowserTabStream, after: int | None
    ) -> BrowserTabStream:
        """
        Send the cluster status to a newly connected browser tab, and subscribe it to
        key changes.

        :param after: the last index that the tab received, or None to send only new
            changes.
        """
        self._close_all_if_permissions_changed()
        if not self._tabs:
            self._history.set_listener(self._broadcast_changes)
            self._noticed_ms = self._member.now_ms
            self._timers.every(METRICS_INTERVAL_SECONDS, self._broadcast_metrics)
        self._tabs[tab] = None
        tab.try_send(self._metrics_message())
        if tab.key is not None:
            self._keys.setdefault(tab.key, {})[tab] = None
        if tab.scope is not None:
            if after is None:
                self._subscribe(tab, tab.scope, None)
            else:
                self._send_missed_changes(tab, tab.scope, after)
        return tab

    def remove_stream(self, tab: BrowserTabStream) -> None:
        """Unsubscribe a browser tab from all live updates."""
        if tab not in self._tabs:
            return
        del self._tabs[tab]
        if tab.key is not None:
            del self._keys[tab.key][tab]
            if not self._keys[tab.key]:
                del self._keys[tab.key]
        if tab.scope in self._groups:
            _, tabs = self._groups[tab.scope]
            tabs.pop(tab, None)
            if not tabs:
                del self._groups[tab.scope]
        if not self._tabs:
            self._history.set_listener(None)
            self._timers.stop()

    def _close_all_if_permissions_changed(self) -> None:
        if self._permissions_version != self._current_permissions_version:
            self._permissions_version = self._current_permissions_version
            self._close_all_streams()

    @property
    def _current_permissions_version(self) -> tuple[int, object]:
        """A value that changes whenever any user's permissions change."""
        # Do not rely on the v3 auth revision, because enabling authentication does not
        # change it.
        return self._member.auth.index, self._member.v3.accounts.stamp

    def _close_all_streams(self) -> None:
        for tab in list(self._tabs):
            tab.finish()

    def _on_error(self, failure: Failure) -> None:
        """
        Log an unexpected error and close all live update streams. Browsers then
        reconnect.
        """
        self._log.failure("error while sending updates to web UI clients", failure)
        self._close_all_streams()

    # -- Broadcasting ------------------------------------------------------------------

    def _metrics_message(self) -> bytes:
        now = self._member.wall_time_ns() // 10**9
        roots: tuple[Root, ...] = "v2", "v3"
        rate = sum(
            self._history.store_history(root).rates.changes_last_second(now)
            for root in roots
        )
        return encode_sse_event(
            "figures", {**self._cluster.status_summary(), "rate": rate}
        )

    def _broadcast_metrics(self) -> None:
        self._close_all_if_permissions_changed()
        if not self._tabs:
            return
        messages = [self._metrics_message()]
        for notice in self._cluster.events_after(self._noticed_ms):
            messages.append(encode_sse_event("notice", notice))
            self._noticed_ms = cast(int, notice["time"])
        message = b"".join(messages)
        for tab in list(self._tabs):
            tab.try_send(message)

    def _broadcast_changes(
        self, root: Root, changes: Sequence[Change], missed: int
    ) -> None:
        """
        Send a store's new key changes to the browser tabs that subscribed to them.
        """
        self._close_all_if_permissions_changed()
        index = self._history.store_history(root).index
        # Most subscribed paths have no new changes. The changed paths are joined into
        # one string, so that a single substring search shows whether a subscription is
        # affected.
        paths = "\n".join(["", *[change[CHANGE_PATH] for change in changes]])
        for scope, (live, tabs) in list(self._groups.items()):
            if scope.root != root:
                continue
            selected = (
                live.select_readable_changes(changes)
                if f"\n{scope.path}" in paths
                else []
            )
            if selected or missed:
                message = live.encode_next_update(selected, index=index, missed=missed)
                for tab in list(tabs):
                    tab.send_changes(message, index=index, count=len(selected) + missed)
        if self._keys:
            self._notify_tabs_showing_key(root, changes)

    def _notify_tabs_showing_key(self, root: Root, changes: Sequence[Change]) -> None:
        found: dict[str, list[Change]] = {}
        for change in changes:
            path = change[CHANGE_PATH]
            if (root, path) in self._keys:
                found.setdefault(path, []).append(change)
            if removes_directory(change):
                for _, key in self._keys:
                    if root == "v2" and key.startswith(f"{path}/"):
                        found.setdefault(key, []).append(change)
        for path, own in found.items():
            message = b"".join(
                [
                    encode_sse_event(
                        "key", change_json(root, change, text_max=_KEY_TEXT)
                    )
                    for change in own[-_KEY_CHANGES:]
                ]
            )
            for tab in list(self._keys.get((root, path), ())):
                tab.try_send(message)

    # -- Reconnecting tabs -------------------------------------------------------------

    def _send_missed_changes(
        self, tab: BrowserTabStream, scope: ChangeFilter, after: int
    ) -> None:
        """
        Send a reconnecting browser tab the key changes that it missed, and then
        subscribe it to new ones.
        """
        steps = self._send_history(tab, scope, after)
        caught_up = self._scheduler.queue_generator(steps)
        caught_up.addCallback(partial(self._subscribe, tab, scope))
        caught_up.addErrback(self._on_error)

    def _subscribe(
        self, tab: BrowserTabStream, scope: ChangeFilter, after: int | None
    ) -> None:
        """
        Subscribe a browser tab to new key changes, first sending it any recorded
        changes after store index ``after``.
        """
        if tab not in self._tabs:
            return
        # Deliver pending key changes to the existing subscribers first. Otherwise this
        # browser tab would get them twice: from the history, and again as a live
        # update.
        self._history.flush()
        if after is not None:
            for _ in self._send_history(tab, scope, after):
                pass
        if scope not in self._groups:
            self._groups[scope] = LiveChanges(scope), {}
        _, tabs = self._groups[scope]
        tabs[tab] = None

    def _send_history(
        self, tab: BrowserTabStream, scope: ChangeFilter, after: int
    ) -> Generator[None, None, int]:
        """
        Send a browser tab the recorded key changes after store index ``after``.

        :returns: the store index up to which the tab is now up to date.
        """
        root = scope.root
        index = self._history.store_history(root).index
        lost = self._history.last_missing_index(root, scope.path)
        lines = EventListBuilder(root, limit=CAUGHT_UP_LINES, kinds="", single=False)
        for changes in self._history.iter_newest_first(
            root, below=scope.path, after=after
        ):
            if not lines.add(scope.filter_readable(changes)):
                break
            yield
        if lines.finish_page():
            lost = max(lost, first_index_of(lines.found[-1]) - 1)
        missed = max(0, lost - after)
        if lines.found or missed:
            payload = [
                change_or_summary_json(root, line, text_max=_CAUGHT_UP_TEXT)
                for line in lines.found
            ]
            count = sum(map(change_count_of, lines.found))
            tab.try_send(
                encode_changes_event(payload, index=index, count=count, missed=missed)
            )
        return index
