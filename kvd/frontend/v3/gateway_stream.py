"""Streaming calls through the JSON gateway."""

# Twisted leaves Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Iterator
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from kvd.frontend.v3.calls import (
    BadBodyError,
    Caller,
    Encoded,
    OpenCall,
    RequestStream,
    size_of,
)
from kvd.frontend.v3.gateway_errors import (
    DEADLINE_EXCEEDED,
    refusal_for,
    stream_error,
    stream_error_response,
)
from kvd.frontend.v3.json_body import JsonBody
from kvd.frontend.v3.message_json import response_json, response_pieces
from kvd.net.http.exchange import AnyResponse, BodySink, Response, StreamedResponse
from kvd.net.http.slices import SliceQueue, run_in_slices
from kvd.store.mvcc.messages import Message, Method
from kvd.store.mvcc.refusals import CANCELED, Refusal

SHORT_BYTES: Final = 4 << 10
"""Maximum size of an encoded response that is written at once."""

CHUNK_BYTES: Final = 8 << 20
"""
Size from which on a line is sent in several chunks, as its client takes them; an event with the longest
value and the one before is shorter.
"""

_REQUESTS_MAX: Final = 100  # taken in one turn


class GatewayStream:
    """
    One streaming call, between its service and the client's connection.

    Each response is a line of its own and, up to 8 MiB, one chunk: some clients read chunk by chunk. The
    head leaves with the first one, since an error before it has a status of its own. ::

        service --send--> waiting --> written, a slice at a time when long --> outlet
                                 `--> the end: with nothing more, or an error's line

    :ivar answer: fires with the response, once something is there to be sent.
    """

    def __init__(self, method: Method, headers: bytes, slices: SliceQueue) -> None:
        self.answer: Deferred[AnyResponse] = Deferred(self._cancelled)
        self.deadline: IDelayedCall | None = None
        self._method: Final = method
        self._headers: Final = headers
        self._slices: Final = slices
        self._requests: RequestStream | None = None
        self._outlet: BodySink | None = None
        self._waiting: deque[Encoded] = deque()
        # The unsent rest of a long response's line of JSON.
        self._line: Iterator[bytes] | None = None
        self._making: Deferred[bytes] | None = None  # its next chunk
        self._was_blocked = False  # the service waits for a call of ``resume``
        # The last bytes of the body; None until the call has ended.
        self._last: bytes | None = None
        self._is_over = False
        self.held_bytes = 0

    def open(
        self, open_call: OpenCall, caller: Caller, first: Message | None, body: JsonBody
    ) -> None:
        """
        Open the call, and hand over its requests.

        :param first: the first request; None: there is none, nor any other.
        """
        try:
            self._requests = open_call(caller, self)
        except Exception:  # noqa: BLE001 -- whatever it is, the call fails with it
            self._failed(Failure())
        else:
            self._receive(first, body)

    def expire(self) -> None:
        """End the call: its client's deadline is over."""
        self.deadline = None
        self._stop_service()
        self.end(DEADLINE_EXCEEDED)

    # -- requests -----------------------------------------------------------------------

    def _receive(self, message: Message | None, body: JsonBody) -> None:
        """Hand over a request and those behind it, as the service takes them."""
        for _ in range(_REQUESTS_MAX):
            requests = self._requests
            if requests is None:
                return
            try:
                if message is None:
                    requests.half_closed()
                    return
                waiting = requests.received(message)
            except Exception:  # noqa: BLE001 -- as in open()
                self._failed(Failure())
                return
            if waiting is not None:
                waiting.addCallback(lambda _: self._go_on(body))
                waiting.addErrback(self._failed)
                return
            message = self._next(body)
        self._slices.later(lambda: self._receive(message, body))

    def _go_on(self, body: JsonBody) -> None:
        if self._requests is not None:
            self._receive(self._next(body), body)

    def _next(self, body: JsonBody) -> Message | None:
        """The next request; as in etcd, what cannot be read is the end of them."""
        try:
            return body.next(self._method.request)
        except BadBodyError:
            return None

    def _failed(self, failure: Failure) -> None:
        if not self._is_over:
            refusal = refusal_for(failure, self._method.path)
            self._stop_service()
            self.end(refusal)

    # -- ResponseOutlet -----------------------------------------------------------------

    @property
    def blocked(self) -> bool:
        """See ``ResponseOutlet.blocked``."""
        return not self.is_idle or (self._outlet is not None and self._outlet.blocked)

    def send(self, response: Encoded) -> None:
        """See ``ResponseOutlet.send``."""
        if self._last is not None or self._is_over:
            return
        self._waiting.append(response)
        self.held_bytes += size_of(response)
        self._write()
        self._was_blocked |= self.blocked

    def end(self, refusal: Refusal | None = None) -> None:
        """See ``ResponseOutlet.end``."""
        if self._last is not None or self._is_over:
            return
        self._requests = None
        self._last = b"" if refusal is None else stream_error(refusal)
        if self.answer.called:
            self._write()
            return
        self._release()
        self.answer.callback(
            Response(200, self._headers, b"")
            if refusal is None
            else stream_error_response(refusal)
        )

    # -- Stream -------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """See ``Stream.is_idle``."""
        return not self._waiting and self._line is None and self._making is None

    def begin(self, outlet: BodySink) -> GatewayStream:
        """Begin to send: the head of the response has left."""
        self._outlet = outlet
        self._write()
        return self

    def resume(self) -> None:
        """See ``Stream.resume``."""
        self._was_blocked = True
        self._write()

    def stop(self) -> None:
        """See ``Stream.stop``."""
        self._stop_service()
        self._release()

    def finish(self) -> None:
        """See ``Stream.finish``: what waits is sent before."""
        self._stop_service()
        self.end()

    # -- writing ------------------------------------------------------------------------

    def _write(self) -> None:
        """Write what waits, for as long as the client takes it and this turn has time."""
        if not self.answer.called and self._waiting:
            self.answer.callback(StreamedResponse(200, self._headers, self.begin))
            return
        outlet = self._outlet
        while outlet is not None and self._making is None and not self._is_over:
            if self._line is None and not self._waiting:
                if self._last is not None:
                    last = self._last
                    self._release()
                    outlet.end(last)
                elif self._was_blocked and not outlet.blocked:
                    self._was_blocked = False
                    if self._requests is not None:
                        self._requests.resume()
                return
            if outlet.blocked:
                return
            if self._line is None:
                response = self._waiting.popleft()
                size = size_of(response)
                if (
                    isinstance(response, bytes)
                    and size <= SHORT_BYTES
                    and self._slices.has_time(size)
                ):
                    self.held_bytes -= size
                    line = response_json(self._method.response, response)
                    outlet.send(b'{"result":%b}\n' % line)
                    continue
                self._line = self._pieces(response)
            self._making = run_in_slices(self._slices, self._make(self._line))
            self._making.addCallback(self._made).addErrback(self._not_made)

    def _pieces(self, response: Encoded) -> Iterator[bytes]:
        """Write the line of a long response, which is held until its end."""
        yield b'{"result":'
        yield from response_pieces(self._method.response, response)
        self.held_bytes -= size_of(response)
        self._line = None
        yield b"}\n"

    def _make(self, line: Iterator[bytes]) -> Generator[None, None, bytes]:
        """Make the next chunk of a line, a piece in each step."""
        made: list[bytes] = []
        size = 0
        for piece in line:
            made.append(piece)
            size += len(piece)
            self.held_bytes += len(piece)
            if size >= CHUNK_BYTES:
                break
            yield
        self.held_bytes -= size
        return b"".join(made)

    def _made(self, chunk: bytes) -> None:
        self._making = None
        if self._outlet is not None:
            self._outlet.send(chunk)
        self._write()

    def _not_made(self, failure: Failure) -> None:
        """Close the connection after a bug of ours: its client must see that a line lacks."""
        outlet = self._outlet
        if outlet is not None:  # else it was given up
            refusal_for(failure, self._method.path)
            self.stop()
            outlet.abort()

    # -- the end ------------------------------------------------------------------------

    def _stop_service(self) -> None:
        requests, self._requests = self._requests, None
        if requests is not None:
            requests.stop()

    def _release(self) -> None:
        self._is_over = True
        self._requests = None
        self._outlet = None
        self._waiting.clear()
        self._line = None
        self.held_bytes = 0
        making, self._making = self._making, None
        if making is not None:
            making.cancel()
        deadline, self.deadline = self.deadline, None
        if deadline is not None:
            deadline.cancel()

    def _cancelled(self, answer: Deferred[AnyResponse]) -> None:
        """End the call: its client is gone, or the server ends, and nothing was sent."""
        self.stop()
        answer.callback(stream_error_response(CANCELED))
