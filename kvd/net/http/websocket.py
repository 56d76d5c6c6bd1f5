"""
Carries one request and its response over a WebSocket (RFC 6455).

::

    client --messages--> WebSocket --first message--> handler
                            |  ^   --later ones-----> receive()
    client <--messages------'  `---- the response body, one message for each line

The HTTP/1 connection keeps serving the socket as a streamed response. Its connection
limit, backpressure, stalled-client timeout and graceful shutdown therefore still apply.
Input is read only when a message is wanted and the client's CPU share allows. A message
that is being assembled or processed counts against the client's memory budget.
"""

import codecs
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol, cast

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure
from wsproto import events
from wsproto.connection import SERVER, Connection
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import generate_accept_token

from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.memory_ledger import SMALL_BYTES
from kvd.net.http.common_responses import PLAIN_TEXT
from kvd.net.http.exchange import (
    AnyResponse,
    BodyProducer,
    BodySink,
    Request,
    Response,
    StreamedResponse,
)

_log: Final = Logger(__name__)

_BAD_HANDSHAKE: Final = Response(
    400,
    PLAIN_TEXT + b"Sec-WebSocket-Version: 13\r\n",
    b"A WebSocket handshake needs HTTP/1.1, Connection: Upgrade, Sec-WebSocket-Key and "
    b"Sec-WebSocket-Version: 13.\n",
)

type MessageHandler = Callable[
    ["WebSocket", bytes], AnyResponse | Deferred[AnyResponse]
]
"""
Handles a WebSocket's first message as a request. Only the body of the resulting
response is sent back.
"""


class UpgradedConnection(BodySink, Protocol):
    """An HTTP/1 connection that has been upgraded to WebSocket by a 101 response."""

    def take_received_bytes(self, on_more: Callable[[], None]) -> bytes:
        """
        Return the bytes received so far, and arrange to call ``on_more`` when more
        arrive.
        """


class WebSocket:
    """
    The server side of one WebSocket.

    It is the ``BodyProducer`` of its connection, and the ``BodySink`` of the handler's
    response. It closes when that response ends.

    :param bytes_max: maximum size of a message from the client.
    :param is_duplex: whether the handler calls :meth:`receive`. Otherwise, messages
        after the first are discarded.
    """

    _connection: UpgradedConnection

    def __init__(
        self,
        request: Request,
        admission: AdmissionControl,
        handler: MessageHandler,
        *,
        bytes_max: int,
        is_duplex: bool,
    ) -> None:
        self._request: Final = request
        self._handler: Final = handler
        self._bytes_max: Final = bytes_max
        self._is_duplex: Final = is_duplex
        self._scheduler: Final = admission.scheduler
        self._flow: Final = admission.scheduler.current_flow
        self._memory: Final = admission.ledger.reserve(
            self._flow, self._abort_to_free_memory
        )
        self._protocol: Final = Connection(SERVER)
        # An incremental decoder is needed because a response chunk may end in the
        # middle of a UTF-8 character.
        self._decoder: Final = codecs.getincrementaldecoder("utf-8")("replace")
        self._message = bytearray()
        # fires with the next message from the client
        self._wanted: Deferred[bytes] | None = None
        # the handler's response, while it is pending
        self._pending: Deferred[AnyResponse] | None = None
        self._body: BodyProducer | None = None
        # reading from the connection is in progress or scheduled
        self._is_reading = False
        # the last WebSocket message has been sent only in part
        self._is_in_line = False
        self._is_closed = False

    def handshake(self, subprotocol: bytes = b"") -> AnyResponse:
        """Return the response that opens the socket, or 400 for an invalid request."""
        block = self._request.headers
        key = block.get(b"sec-websocket-key")
        if (
            self._request.is_http10
            or not key
            or block.get(b"sec-websocket-version") != b"13"
            or b"upgrade" not in block.get(b"connection").lower()
        ):
            return _BAD_HANDSHAKE
        headers = b"Connection: Upgrade\r\nUpgrade: websocket\r\n"
        headers += b"Sec-WebSocket-Accept: %b\r\n" % generate_accept_token(key)
        if subprotocol:
            headers += b"Sec-WebSocket-Protocol: %b\r\n" % subprotocol
        return StreamedResponse(101, headers, self._on_upgraded, length=0, cors=False)

    def _on_upgraded(self, sink: BodySink) -> BodyProducer:
        self._connection = cast(UpgradedConnection, sink)
        self._wanted = Deferred()
        self._wanted.addCallback(self._call_handler)
        self._read_later()
        return self

    def _call_handler(self, message: bytes) -> None:
        called = succeed(message).addCallback(partial(self._handler, self))
        self._pending = pending = cast("Deferred[AnyResponse]", called)
        pending.addCallback(self._on_response).addErrback(self._on_failure)

    def _on_response(self, response: AnyResponse) -> None:
        self._pending = None
        if isinstance(response, Response):
            self.end(response.body)
            return
        if not self._is_duplex:
            self._memory.release()
        body = response.begin(self)
        if self._is_closed:
            body.stop()
        else:
            self._body = body

    def _on_failure(self, failure: Failure) -> None:
        if not self._is_closed:
            _log.failure("internal error while serving a WebSocket", failure)
            self.abort()

    # -- Input -------------------------------------------------------------------------

    def receive(self) -> Deferred[bytes]:
        """
        Return a Deferred that fires with the client's next WebSocket message.

        The previous message stops counting against the client's memory budget.
        """
        self._memory.release()
        wanted: Deferred[bytes] = Deferred()
        self._wanted = wanted
        if not self._is_reading:
            # Read in a later task, because reading now would recurse for each buffered
            # message.
            self._read_later()
        return wanted

    def _resume_reading(self) -> None:
        if not self._is_reading and self._may_read():
            self._is_reading = True
            self._scheduler.run_or_queue_request(self._flow, self._read)

    def _read_later(self) -> None:
        self._is_reading = True
        self._scheduler.queue_request(self._flow, self._read)

    def _may_read(self) -> bool:
        # Do not read from a client that is not reading its responses, or the pongs for
        # its pings would pile up in memory.
        if self._is_closed or self._connection.is_blocked or self._memory.is_waiting:
            return False
        return self._wanted is not None or not self._is_duplex

    def _read(self) -> None:
        while self._may_read():
            event = next(self._protocol.events(), None)
            if event is None:
                data = self._connection.take_received_bytes(self._resume_reading)
                if not data:
                    break
                self._protocol.receive_data(data)
                continue
            self._on_event(event)
            if not self._is_closed and not self._scheduler.has_time_left():
                self._read_later()
                return
        self._is_reading = False

    def _on_event(self, event: events.Event) -> None:
        if isinstance(event, events.Ping):
            self._connection.send(self._protocol.send(event.response()))
        elif isinstance(event, events.CloseConnection):
            # wsproto also reports a protocol error as a CloseConnection event.
            self._close(event.code)
        elif isinstance(event, events.Message) and self._wanted is not None:
            data = event.data
            self._message += data.encode() if isinstance(data, str) else data
            if len(self._message) > self._bytes_max:
                self._close(CloseReason.MESSAGE_TOO_BIG)
                return
            if not event.message_finished:
                self._reserve_rest_of_message(len(data))
                return
            self._memory.complete(len(self._message))
            self._flow.requests += 1
            message = self._message.take_bytes()
            wanted, self._wanted = self._wanted, None
            wanted.callback(message)

    def _reserve_rest_of_message(self, received_bytes: int) -> None:
        memory, size = self._memory, len(self._message)
        memory.resize(max(memory.size, size))
        memory.record_bytes_transferred(received_bytes)
        if size <= SMALL_BYTES or memory.request(self._bytes_max, self._on_granted):
            memory.start_stall_timer()

    def _on_granted(self) -> None:
        self._memory.start_stall_timer()
        self._resume_reading()

    def _abort_to_free_memory(self, _is_shed: bool) -> None:
        self.abort()

    # -- BodySink ----------------------------------------------------------------------

    @property
    def is_blocked(self) -> bool:
        """Whether the client has stopped reading, so that the response should pause."""
        return self._connection.is_blocked

    def send(self, chunk: bytes) -> None:
        """Send part of the response. Each newline completes a message."""
        if self._is_closed:
            return
        *lines, rest = self._decoder.decode(chunk).split("\n")
        messages = [events.TextMessage(line) for line in lines]
        if rest:
            messages.append(events.TextMessage(rest, message_finished=False))
        if messages:
            self._is_in_line = bool(rest)
            self._connection.send(b"".join(map(self._protocol.send, messages)))

    def end(self, last: bytes = b"") -> None:
        """Send the rest of the response, and close the WebSocket normally."""
        self._body = None
        if last or self._is_in_line:
            self.send(last.removesuffix(b"\n") + b"\n")
        self._close(CloseReason.NORMAL_CLOSURE)

    def abort(self) -> None:
        """Abort the connection without a WebSocket close frame."""
        self.stop()
        self._connection.abort()

    def _close(self, code: int) -> None:
        if not self._is_closed:
            self.stop()
            self._connection.end(self._protocol.send(events.CloseConnection(code)))

    # -- BodyProducer ------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether the WebSocket is only waiting for a message or an event."""
        if self._body is not None:
            return self._body.is_idle
        return self._pending is None or self._request.is_open_ended

    def resume(self) -> None:
        """Resume the response and the input, because the client is reading again."""
        if self._body is not None:
            self._body.resume()
        self._resume_reading()

    def stop(self) -> None:
        """Cancel the handler and free its memory, because the WebSocket is closing."""
        self._is_closed = True
        self._wanted, self._message = None, bytearray()
        self._memory.close()
        self._flow.held.pop(self._read, None)
        body, self._body = self._body, None
        pending, self._pending = self._pending, None
        if body is not None:
            body.stop()
        if pending is not None:
            pending.cancel()

    def finish(self) -> None:
        """End the WebSocket for shutdown. A request in flight completes first."""
        if self._body is not None:
            self._body.finish()
        elif self.is_idle:
            self._close(CloseReason.GOING_AWAY)
