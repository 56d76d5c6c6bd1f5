"""Watches of clients: stream events of the store as responses, one event or many."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from itertools import tee
from typing import Final, TypeAlias

from twisted.logger import Logger

from kvd.errors import ErrorCode, RequestError
from kvd.frontend.admin.served_member import ServedMember
from kvd.frontend.v2.key_json import event_json, event_json_chunks
from kvd.frontend.v2.key_responses import error_response, event_bytes
from kvd.net.http.exchange import BodySink, Response, StreamedResponse
from kvd.net.http.slices import SLICE_BYTES, SliceQueue
from kvd.store.v2.events import Event
from kvd.store.v2.watchers import WatchResult

_log: Final = Logger(__name__)
BACKLOG_BYTES_MAX: Final = 16 << 20
"""Maximum size of the events that wait for one client, without the first."""

# Sending rendered bytes costs this share of rendering them.
_SEND_COST_DIVISOR = 16


class ChunkedEvent:
    """
    A long event, rendered in pieces once for all its watchers.

    A piece is kept until the last watcher that has begun has taken it.

    :ivar size: characters of it.
    """

    def __init__(self, chunks: Iterator[bytes], size: int) -> None:
        self._chunks = chunks
        self.size = size

    def begin(self) -> Iterator[bytes]:
        """Iterate over the pieces from the first one on, for one more watcher."""
        self._chunks, chunks = tee(self._chunks)
        return chunks


Rendered: TypeAlias = bytes | ChunkedEvent


class Watches:
    """
    All open watches of a member.

    :ivar backlog_max: events that wait for one client which does not read.
    """

    def __init__(self, member: ServedMember, slices: SliceQueue) -> None:
        self._store = member.v2
        self._cluster_id = f"{member.node.cluster_id:x}"
        self._wall_time_ns = member.wall_time_ns
        self._watchers_max = member.config.watchers_max
        self.backlog_max = member.config.stream_backlog_max
        self.watcher_count = 0
        self.slices = slices
        # The event that was rendered last: its other watchers take the same bytes.
        self._event: Event | None = None
        self._rendered: Rendered = b""
        # True if a later slice is scheduled to forget that event.
        self._is_clear_scheduled = False

    def open(
        self,
        path: str,
        *,
        recursive: bool,
        stream: bool,
        since: int,
        headers: Callable[[int], bytes],
    ) -> StreamedResponse | Response:
        """
        Begin to watch; no event from now on is missed.

        :param headers: makes the headers of the answer, given the etcd index at which it
            was accepted.
        :raises RequestError: 401.
        """
        if self.watcher_count >= self._watchers_max:
            cause = f"etcdserver: too many watchers, watchers-max={self._watchers_max}"
            error = RequestError(ErrorCode.RAFT_INTERNAL_ERROR, cause)
            return error_response(error, self._cluster_id)
        watch = Watch(self, stream=stream)
        watch.watched = self._store.watch(
            path,
            recursive=recursive,
            stream=stream,
            since=since,
            callback=watch.publish,
        )
        self.watcher_count += 1
        return StreamedResponse(200, headers(watch.watched.index), watch.begin)

    def render(self, event: Event) -> Rendered:
        """Render an event, once for all watchers."""
        if event is not self._event:
            now_ns = self._wall_time_ns()
            size = event_bytes(event)
            if self.slices.has_time(size):
                self._rendered = event_json(event, now_ns=now_ns)
            else:
                self._rendered = ChunkedEvent(
                    event_json_chunks(event, now_ns=now_ns), size
                )
                # Otherwise this cache would keep all pieces of the long event in memory.
                self._schedule_cache_clear()
            self._event = event
        return self._rendered

    def _schedule_cache_clear(self) -> None:
        if not self._is_clear_scheduled:
            self._is_clear_scheduled = True
            self.slices.later(self._clear_cache)

    def _clear_cache(self) -> None:
        self._is_clear_scheduled = False
        self._event = None
        self._rendered = b""


class Watch:
    """
    One open watch, between the store's callback and a client's outlet.

    ::

        event --> sent at once, when nothing waits and it is short
          |                                   ^
          `-----> backlog --------------------+--> written in slices, when it is long
    """

    watched: WatchResult

    def __init__(self, watches: Watches, *, stream: bool) -> None:
        self._watches = watches
        self._stream = stream
        self._outlet: BodySink | None = None
        # Events not yet sent, None for the end; made only when one has to wait.
        self._backlog: deque[Rendered | None] | None = None
        self._backlog_bytes = 0
        # The unsent pieces of a long event.
        self._chunks: Iterator[bytes] | None = None
        self._chunked_event_bytes = 0  # size of that whole event
        self._is_scheduled = False  # a slice of ours waits for its turn
        self._is_ending = False  # once the long event is complete

    def begin(self, outlet: BodySink) -> Watch:
        """Begin to send events: the head of the response has left."""
        self._outlet = outlet
        hit = self.watched.event
        if hit is not None:
            # After a hit out of the history nothing else comes, also on a stream:
            # that then just stays open.
            self._publish(hit)
        else:
            self.resume()
        return self

    def publish(self, event: Event | None) -> None:
        """
        Send an event to the client; None when the store dropped this watcher.

        Never raises: a bug of ours, even one in the client's next request,
        costs it its connection. The member's state is sound, and others wait.
        """
        outlet = self._outlet
        try:
            self._publish(event)
        except Exception:  # noqa: BLE001 -- whatever it is
            self._abort_on_error(outlet)

    def _publish(self, event: Event | None) -> None:
        outlet = self._outlet
        rendered = None if event is None else self._watches.render(event)
        if (
            outlet is not None
            and not outlet.blocked
            and not self._backlog
            and self._chunks is None
            and self._has_time(rendered)
        ):
            self._send(outlet, rendered)
            return
        backlog = self._backlog
        if backlog is None:
            backlog = self._backlog = deque()
        size = _size(rendered)
        if (
            not backlog
            or rendered is None
            or (
                len(backlog) < self._watches.backlog_max
                and self._backlog_bytes + size <= BACKLOG_BYTES_MAX
            )
        ):
            backlog.append(rendered)
            self._backlog_bytes += size
            self.resume()
            return
        # The client does not keep up. It finds its body ended, and asks again with
        # the index after the last event it got.
        backlog.clear()
        if outlet is not None:
            self._end_after_event(outlet)
        else:
            backlog.append(None)

    def resume(self) -> None:
        """See ``Stream.resume``; also sends what waited for its turn."""
        # Bytes left of the batch that a client gets at one time once it has taken everything.
        left = 0
        while (outlet := self._outlet) is not None and (left > 0 or not outlet.blocked):
            left = left if left > 0 else SLICE_BYTES
            backlog = self._backlog
            if self._chunks is None and not backlog:
                return
            if (
                self._chunks is not None
                or not backlog
                or not self._has_time(backlog[0])
            ):
                if not self._is_scheduled:
                    self._is_scheduled = True
                    self._watches.slices.later(self._write)
                return
            left -= _size(backlog[0])
            self._send(outlet, self._next(backlog))

    @property
    def is_idle(self) -> bool:
        """See ``Stream.is_idle``."""
        return not self._backlog and self._chunks is None

    @property
    def held_bytes(self) -> int:
        """See ``Stream.held_bytes``; other watchers may have the same events."""
        return self._backlog_bytes + self._chunked_event_bytes

    def stop(self) -> None:
        """See ``Stream.stop``."""
        if self._outlet is not None:
            self._outlet = None
            self._release()

    def finish(self) -> None:
        """See ``Stream.finish``."""
        if self._outlet is not None:
            self._end_after_event(self._outlet)

    def _has_time(self, rendered: Rendered | None) -> bool:
        return rendered is None or (
            isinstance(rendered, bytes)
            and self._watches.slices.has_time(len(rendered) // _SEND_COST_DIVISOR)
        )

    def _next(self, backlog: deque[Rendered | None]) -> Rendered | None:
        rendered = backlog.popleft()
        self._backlog_bytes -= _size(rendered)
        return rendered

    def _write(self) -> None:
        """Write one slice of a long event, or of events that had to wait."""
        self._is_scheduled = False
        outlet = self._outlet
        if outlet is None or outlet.blocked:
            return
        left = SLICE_BYTES
        try:
            while left > 0 and (self._chunks is not None or self._backlog):
                if self._chunks is not None:
                    left -= self._write_chunk(outlet, self._chunks)
                elif self._backlog:
                    rendered = self._next(self._backlog)
                    left -= len(rendered) if isinstance(rendered, bytes) else 0
                    self._send(outlet, rendered)
            self.resume()
        except Exception:  # noqa: BLE001 -- as in publish()
            self._abort_on_error(outlet)

    def _write_chunk(self, outlet: BodySink, chunks: Iterator[bytes]) -> int:
        """Write the next piece of a long event; returns its size."""
        chunk = next(chunks, None)
        if chunk is None:
            self._chunks = None
            self._chunked_event_bytes = 0
            if self._is_ending or not self._stream:
                self._end(outlet)
            return 0
        if chunk:
            outlet.send(chunk)
        return len(chunk)

    def _send(self, outlet: BodySink, rendered: Rendered | None) -> None:
        if rendered is None:
            self._end(outlet)
        elif isinstance(rendered, ChunkedEvent):
            self._chunks = rendered.begin()
            self._chunked_event_bytes = rendered.size
        elif self._stream:
            outlet.send(rendered)
        else:
            self._end(outlet, rendered)

    def _end_after_event(self, outlet: BodySink) -> None:
        """
        End the stream at once, but not amid an event: the client would take half of it
        for all.
        """
        if self._chunks is None:
            self._end(outlet)
        else:
            self._is_ending = True
            self._backlog = None
            self._backlog_bytes = 0
            self.watched.cancel()

    def _end(self, outlet: BodySink, last: bytes = b"") -> None:
        self._outlet = None
        self._release()
        outlet.end(last)

    def _release(self) -> None:
        self._backlog = None
        self._chunks = None
        self._watches.watcher_count -= 1
        self.watched.cancel()

    def _abort_on_error(self, outlet: BodySink | None) -> None:
        """Close the client's connection after a bug of ours."""
        _log.failure("internal error while sending an event to a watcher")
        self.stop()
        if outlet is not None:
            outlet.abort()


def _size(rendered: Rendered | None) -> int:
    if rendered is None:
        return 0
    return len(rendered) if isinstance(rendered, bytes) else rendered.size
