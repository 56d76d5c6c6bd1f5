"""Endpoint ``stream``: what an open page hears of, all in one answer that does not end."""

# Twisted leaves Failure without annotations:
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
from kvd.frontend.admin.served_member import ServedMember
from kvd.frontend.ui.change_history import ChangeMemory
from kvd.frontend.ui.changes import Change, Root, change_json, removes_directory
from kvd.frontend.ui.cluster_page import ClusterPage
from kvd.frontend.ui.endpoints import (
    EventStream,
    Query,
    QueryError,
    clean_path,
    event_bytes,
)
from kvd.frontend.ui.events import Lines, Scope, scope_of
from kvd.frontend.ui.folding import count_of, first_index_of, line_json
from kvd.frontend.ui.live_changes import LiveChanges, changes_message
from kvd.net.http.exchange import BodySink
from kvd.net.http.slices import SliceQueue, run_in_slices

FIGURES_SECONDS: Final = 1.0
CAUGHT_UP_LINES: Final = 200
"""Lines that a page gets which comes back after a break."""

_CAUGHT_UP_TEXT: Final = 200
_KEY_TEXT: Final = 400
_KEY_CHANGES: Final = 3  # of a key that are told in one tick


Key: TypeAlias = tuple[Root, str]


def _key_of(query: Query) -> Key | None:
    """Read the key that a page looks at; None: there is none, or it may not be read."""
    path, viewer = query.text("key"), query.viewer
    if not path:
        return None
    if query.root == "v3":
        return ("v3", path) if viewer.reads_v3(path) else None
    path = clean_path(path)
    return ("v2", path) if viewer.sight.reads(path) else None


@attrs.define(eq=False)
class OpenPage:
    """
    An open page.

    Nothing waits for a page that does not read: it is told how many changes it has missed.

    :ivar address: address of its client.
    :ivar scope: the changes at a path that it wants to hear of; None: none.
    :ivar key: a key of which it wants to hear each change.
    """

    is_idle = True
    held_bytes = 0

    _streams: Streams
    address: str
    scope: Scope | None
    key: Key | None
    _outlet: BodySink
    _missed: int = 0
    _index: int = 0

    def tell(self, message: bytes) -> bool:
        """Send a message, if the client reads."""
        if self._outlet.blocked:
            return False
        self._outlet.send(message)
        return True

    def tell_changes(self, message: bytes, *, index: int, count: int) -> None:
        """Send a message about so many changes, up to an index."""
        self._index = index
        if not self.tell(message):
            self._missed += count

    def resume(self) -> None:
        """See ``Stream.resume``."""
        if self._missed:
            missed, self._missed = self._missed, 0
            told = changes_message([], index=self._index, count=0, missed=missed)
            self.tell_changes(told, index=self._index, count=missed)

    def stop(self) -> None:
        """See ``Stream.stop``."""
        self._streams.leave(self)

    def finish(self) -> None:
        """See ``Stream.finish``."""
        self._streams.leave(self)
        self._outlet.end()

    def abort(self) -> None:
        """Cut the page off, since another one needs its place."""
        self._streams.leave(self)
        self._outlet.abort()


Group: TypeAlias = tuple[LiveChanges, dict[OpenPage, None]]


@attrs.define(eq=False, slots=False)
class Streams:
    """
    All open pages, at most ``ui-streams-max``.

    One address cannot keep all others out: where it has most pages, its oldest is cut off.

    Those who look at the same path with the same rights are told the same bytes. When rights
    change all streams end, and pages come back with what they may do then.
    """

    _log = Logger()

    _member: ServedMember
    _slices: SliceQueue
    _memory: ChangeMemory
    _cluster: ClusterPage

    def __attrs_post_init__(self) -> None:
        self._rights = self._newest_rights
        self._pages: dict[OpenPage, None] = {}
        self._groups: dict[Scope, Group] = {}
        self._keys: dict[Key, dict[OpenPage, None]] = {}
        self._noticed_ms = 0
        self._timers = Timers(self._member.clock, self._failed)

    def answer(self, query: Query) -> EventStream:
        """See :data:`kvd.frontend.ui.endpoints.Endpoint`."""
        params, address = query.params, query.request.client.address
        places = self._member.config.ui_streams_max
        if len(self._pages) >= places and not self._make_room(address):
            raise QueryError(
                429,
                "too-many",
                "This member has too many live web UI connections (ui-streams-max).",
            )
        after = query.number("after", 0) if params.get("after") else None
        scope = scope_of(query) if "below" in params else None
        page = partial(OpenPage, self, address, scope, _key_of(query))
        return EventStream(lambda outlet: self._begin(page(outlet), after))

    def _make_room(self, address: str) -> bool:
        """Cut off a page of the address that has most, unless it would then have less."""
        counts = Counter(page.address for page in self._pages)
        ((greedy, count),) = counts.most_common(1)
        if count <= counts[address] + 1:
            return False
        next(page for page in self._pages if page.address == greedy).abort()
        return True

    def _begin(self, page: OpenPage, after: int | None) -> OpenPage:
        """
        Tell a page of the cluster, and of the changes that it wants.

        :param after: the index of the last that it knows; None: it asks for no older ones.
        """
        self._end_after_change_of_rights()
        if not self._pages:
            self._memory.listen(self._tell_changes)
            self._noticed_ms = self._member.now_ms
            self._timers.every(FIGURES_SECONDS, self._tell_figures)
        self._pages[page] = None
        page.tell(self._figures())
        if page.key is not None:
            self._keys.setdefault(page.key, {})[page] = None
        if page.scope is not None:
            if after is None:
                self._join(page, page.scope, None)
            else:
                self._catch_up(page, page.scope, after)
        return page

    def leave(self, page: OpenPage) -> None:
        """Tell a page nothing more."""
        if page not in self._pages:
            return
        del self._pages[page]
        if page.key is not None:
            del self._keys[page.key][page]
            if not self._keys[page.key]:
                del self._keys[page.key]
        if page.scope in self._groups:
            self._groups[page.scope][1].pop(page, None)
            if not self._groups[page.scope][1]:
                del self._groups[page.scope]
        if not self._pages:
            self._memory.listen(None)
            self._timers.stop()

    def _end_after_change_of_rights(self) -> None:
        if self._rights != self._newest_rights:
            self._rights = self._newest_rights
            self._end_all()

    @property
    def _newest_rights(self) -> tuple[int, object]:
        """A value that changes whenever the rights of any viewer do."""
        # The auth revision of v3 stays the same when authentication is turned on.
        return self._member.auth.index, self._member.v3.accounts.stamp

    def _end_all(self) -> None:
        for page in list(self._pages):
            page.finish()

    def _failed(self, failure: Failure) -> None:
        """End all streams after a bug of ours: their pages come back."""
        self._log.failure("error while sending updates to web UI clients", failure)
        self._end_all()

    # -- what is told -------------------------------------------------------------------

    def _figures(self) -> bytes:
        now = self._member.wall_time_ns() // 10**9
        roots: tuple[Root, ...] = "v2", "v3"
        rate = sum(self._memory.past(root).rates.now(now) for root in roots)
        return event_bytes("figures", {**self._cluster.brief(), "rate": rate})

    def _tell_figures(self) -> None:
        self._end_after_change_of_rights()
        if not self._pages:
            return
        messages = [self._figures()]
        for notice in self._cluster.happened(self._noticed_ms):
            messages.append(event_bytes("notice", notice))
            self._noticed_ms = cast(int, notice["time"])
        message = b"".join(messages)
        for page in list(self._pages):
            page.tell(message)

    def _tell_changes(self, root: Root, changes: Sequence[Change], missed: int) -> None:
        """Tell pages of new changes of a store; see :data:`change_memory.Listener`."""
        self._end_after_change_of_rights()
        index = self._memory.past(root).index
        # Most pages look where nothing has changed: one search in a text tells.
        paths = "\n".join(["", *[change[3] for change in changes]])
        for scope, (live, pages) in list(self._groups.items()):
            if scope.root != root:
                continue
            selected = live.select(changes) if f"\n{scope.path}" in paths else []
            if selected or missed:
                message = live.message(selected, index=index, missed=missed)
                for page in list(pages):
                    page.tell_changes(
                        message, index=index, count=len(selected) + missed
                    )
        if self._keys:
            self._tell_keys(root, changes)

    def _tell_keys(self, root: Root, changes: Sequence[Change]) -> None:
        found: dict[str, list[Change]] = {}
        for change in changes:
            path = change[3]
            if (root, path) in self._keys:
                found.setdefault(path, []).append(change)
            if removes_directory(change):
                for _, key in self._keys:
                    if root == "v2" and key.startswith(f"{path}/"):
                        found.setdefault(key, []).append(change)
        for path, own in found.items():
            message = b"".join(
                [
                    event_bytes("key", change_json(root, change, text_max=_KEY_TEXT))
                    for change in own[-_KEY_CHANGES:]
                ]
            )
            for page in list(self._keys.get((root, path), ())):
                page.tell(message)

    # -- pages that come back -------------------------------------------------------------

    def _catch_up(self, page: OpenPage, scope: Scope, after: int) -> None:
        """Tell a page what has happened since it left, in slices, before it hears of more."""
        steps = self._tell_past(page, scope, after)
        caught_up = run_in_slices(self._slices, steps)
        caught_up.addCallback(partial(self._join, page, scope))
        caught_up.addErrback(self._failed)

    def _join(self, page: OpenPage, scope: Scope, after: int | None) -> None:
        """Tell a page of all new changes below a path, from the first after an index on."""
        if page not in self._pages:
            return
        # First tell the other pages the pending changes, which this page gets from the past.
        self._memory.tell()
        if after is not None:
            for _ in self._tell_past(page, scope, after):
                pass
        if scope not in self._groups:
            self._groups[scope] = LiveChanges(scope), {}
        self._groups[scope][1][page] = None

    def _tell_past(
        self, page: OpenPage, scope: Scope, after: int
    ) -> Generator[None, None, int]:
        """Tell a page what is remembered behind an index; returns up to which."""
        root = scope.root
        index = self._memory.past(root).index
        lost = self._memory.lost(root, scope.path)
        lines = Lines(root, limit=CAUGHT_UP_LINES, kinds="", single=False)
        for changes in self._memory.newest(root, below=scope.path, after=after):
            if not lines.add(scope.visible(changes)):
                break
            yield
        if lines.complete():
            lost = max(lost, first_index_of(lines.found[-1]) - 1)
        missed = max(0, lost - after)
        if lines.found or missed:
            told = [
                line_json(root, line, text_max=_CAUGHT_UP_TEXT) for line in lines.found
            ]
            count = sum(map(count_of, lines.found))
            page.tell(changes_message(told, index=index, count=count, missed=missed))
        return index
