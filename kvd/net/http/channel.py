"""
An HTTP connection, between a transport and the handlers of a port.

A request is read completely, then answered, then the next one is read: answers keep
the order of requests, and what one request wrote the next one reads. Bytes that come
meanwhile wait unread; when there are many, the transport is paused. When the client
does not take its answers, nothing more is begun for it until it does.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import (
    IHalfCloseableProtocol,
    IProtocol,
    IPushProducer,
    ITransport,
)
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import classImplements

from kvd.net.http.admission import LARGE_BYTES
from kvd.net.http.common_responses import INTERNAL_ERROR
from kvd.net.http.exchange import (
    Answer,
    Client,
    Handler,
    PendingAnswer,
    Request,
    Response,
    Stream,
    StreamedResponse,
)
from kvd.net.http.headers import Refusal
from kvd.net.http.request_line import Http2PrefaceError
from kvd.net.http.request_parser import RequestParser
from kvd.net.http.response_framing import CONTINUE, LAST_CHUNK, chunk, refusal_bytes
from kvd.net.http.write_buffer import (
    Transport,
    WriteBuffer,
    is_secure,
    limit_buffers,
    replace_protocol,
)

if TYPE_CHECKING:
    from kvd.net.http.port import HttpPort

_log: Final = Logger(__name__)
_READ_AHEAD_MAX: Final = 16 << 10  # unread bytes beyond which the transport is paused
# Approximate memory that the transport holds for a client that reads nothing.
_UNSENT_BYTES: Final = 64 << 10
_FULL = "503 Service Unavailable"


class Connection:
    """
    One client's connection: reads requests, writes answers in their order. Also the
    outlet of streams, and the producer of its transport.
    """

    _transport: Transport
    _buffer: WriteBuffer

    def __init__(self, port: HttpPort, client: Client) -> None:
        self._port = port
        self._settings = port.settings
        self._framing = port.framing
        self._client = client
        self._parser = RequestParser(port)
        self._working = False
        self._paused = False  # the transport does not read
        self.blocked = False  # the client does not read
        self._yielded = False  # more is to be done in a later turn
        self._closing = False  # nothing is read any more
        self._closes_after = False  # the present answer is the last
        self._linger = False  # after the last answer, let the client finish talking
        self._awaits_body = False  # a head was read, and its body is awaited
        self._is_large = False  # the request needs memory that others may wait for
        self._input_ended = False  # the client will send no more
        self.served = 0  # answers completed
        self._chunked = False  # the stream's pieces are sent as chunks
        self._request: Request | None = None  # being answered
        self._awaited: Deferred[Answer] | PendingAnswer | None = None
        self._stream: Stream | None = None

    # -- the transport's side -----------------------------------------------------------

    def makeConnection(self, transport: ITransport) -> None:
        self._transport = cast(Transport, transport)
        self.connectionMade()

    def connectionMade(self) -> None:
        self._buffer = WriteBuffer(self._transport)
        self._client = self._port.identify(self._client, self._transport)
        self._parser.secure = is_secure(self._transport)
        limit_buffers(self._transport)
        if self._port.admit(self):
            self._transport.registerProducer(self, True)
        else:
            self._closing = True
            self._transport.write(refusal_bytes(_FULL, "too many connections"))
            self._port.start_linger_timeout(self)
            self._buffer.half_close()

    def dataReceived(self, data: bytes) -> None:
        if self._closing:
            return  # the client sends on while we close
        self._parser.feed(data)
        if self._may_begin():
            self._work()
        else:
            self._read_ahead()

    def connectionLost(self, reason: Failure = connectionDone) -> None:  # noqa: ARG002 -- Twisted's
        self._closing = True
        self._parser.clear()
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.stop()
        self._cancel()
        self._port.connection_closed(self)

    def readConnectionLost(self) -> None:
        """Note that the client sends no more; it may still listen."""
        if self._closing:
            self._transport.loseConnection()
            return
        self._input_ended = True
        answers = self._port.answers_half_closed
        if self._stream is not None and (answers or self._stream.is_idle):
            # A client that listens on looks like one that is gone, and a watch may
            # take for ever: end it, as etcd does.
            self._closes_after = True
            self._stream.finish()
        elif not answers:
            self._close()
            self._cancel()
        elif self._request is not None and self._request.is_open_ended:
            self._closes_after = True
            self._cancel()
        elif self._may_begin():
            self._work()

    def writeConnectionLost(self) -> None: ...

    def pauseProducing(self) -> None:
        self.blocked = True
        self._port.client_stalled(self)

    def resumeProducing(self) -> None:
        self.blocked = False
        self._port.stalled_clients.end(self)
        if self._stream is not None:
            self._stream.resume()
        if self._may_begin():
            self._work()

    def stopProducing(self) -> None: ...

    # -- the site's side ----------------------------------------------------------------

    def resume(self) -> None:
        """Begin the next request, once the port is open or a turn has passed."""
        self._yielded = False
        if self._may_begin():
            self._work()

    def time_out(self) -> None:
        """Refuse a request that comes too late, or cut off a close that takes too long."""
        if self._closing:
            self._transport.abortConnection()
        else:
            self._refuse(Refusal("408 Request Timeout"))

    def drain(self) -> None:
        """Answer the request under way, end a stream, then close."""
        self._closes_after = True
        if self._stream is not None:
            self._stream.finish()
        elif self._request is None:
            self._close()
        elif self._request.is_open_ended:
            self._cancel()

    def abort(self) -> None:
        """Close at once; what is unsent is lost, and no answer is awaited any more."""
        self._closing = True
        self._cancel()
        self._transport.abortConnection()

    @property
    def address(self) -> str:
        """The address of the client's host; empty where it has none."""
        return self._client.address

    @property
    def is_answered(self) -> bool:
        """See ``PortConnection.is_answered``."""
        if self._request is None:
            return False
        if self._stream is None:
            return not self._request.is_open_ended
        return not self._stream.is_idle

    @property
    def is_idle(self) -> bool:
        """See ``PortConnection.is_idle``."""
        parser = self._parser
        if self._request is None:
            return not (parser.in_body or parser.unread)
        return not self.is_answered

    @property
    def held_bytes(self) -> int:
        """Memory held for a client that takes nothing, about."""
        stream = self._stream
        return _UNSENT_BYTES + (0 if stream is None else stream.held_bytes)

    # -- reading ------------------------------------------------------------------------

    def _may_begin(self) -> bool:
        if self._request is not None or self._working or self.blocked:
            return False
        if self._yielded or self._closing:
            return False
        return self._port.is_open or self._parser.begins_with(self._port.early)

    def _work(self) -> None:
        """Begin requests until one is incomplete, or not answered at once."""
        self._working = True
        parser = self._parser
        left = self._settings.pipelined_max
        is_open = self._port.is_open
        try:
            while self._request is None and not self.blocked and not self._closing:
                if not is_open and not parser.begins_with(self._port.early):
                    break
                if not left and parser.unread:
                    self._yielded = True
                    self._port.resume_later(self)
                    break
                left -= 1
                parsed = parser.next()
                if parsed is None:
                    break
                self._begin(parsed.handler, parsed.request, unread=parsed.last)
        except Http2PrefaceError as preface:
            self._hand_over(preface)
        except Refusal as refusal:
            self._refuse(refusal)
        finally:
            self._working = False
        self._buffer.flush()
        if not self._closing:
            self._wait_for_more()

    def _hand_over(self, preface: Http2PrefaceError) -> None:
        """Let another protocol go on: the client speaks HTTP/2."""
        data = preface.read + self._parser.rest()
        successor = self._port.successor_of(self, self._client)
        if successor is None:
            self._refuse(preface)
            return
        self._closing = True
        self._transport.unregisterProducer()
        if self._paused:
            self._transport.resumeProducing()
        replace_protocol(self._transport, successor, data)

    def _wait_for_more(self) -> None:
        parser = self._parser
        if (
            self._request is not None
            or self.blocked
            or self._yielded
            or not self._port.is_open
        ):
            self._read_ahead()
            return
        if self._input_ended:
            self._finish_input()
            return
        needed = parser.needed_bytes
        if needed > LARGE_BYTES and not self._may_read(needed):
            self._port.clear_timeout(self)
            self._pause()
            return
        if parser.in_body:
            if not self._awaits_body:
                self._awaits_body = True
                # The head came in time; the body gets a time limit of its own.
                self._port.clear_timeout(self)
            if parser.continue_due:
                parser.continue_due = False
                self._transport.write(CONTINUE)
            self._port.start_request_timeout(self, body=True)
        elif parser.unread:
            self._port.start_request_timeout(self, body=False)
        elif self._settings.idle_timeout:
            self._port.start_idle_timeout(self)
        if self._paused:
            self._paused = False
            self._transport.resumeProducing()

    def _finish_input(self) -> None:
        """Answer what is left of the input, which will not be completed, and close."""
        try:
            parsed = self._parser.end()
        except Refusal as refusal:
            self._refuse(refusal)
            return
        if parsed is None:
            self._close()
        else:
            self._closes_after = self._closes_after or parsed.last
            self._begin(parsed.handler, parsed.request, unread=False)

    def _may_read(self, size: int) -> bool:
        self._is_large = True
        return self._port.admission.enter(self, address=self.address, size=size)

    def _read_ahead(self) -> None:
        if self._parser.unread > _READ_AHEAD_MAX:
            self._pause()

    def _pause(self) -> None:
        if not self._paused:
            self._paused = True
            self._transport.pauseProducing()

    # -- answering ----------------------------------------------------------------------

    def _begin(self, handler: Handler, request: Request, unread: bool) -> None:
        self._request = request
        self._awaits_body = False
        request.client = self._client
        block = request.block
        if unread:
            self._closes_after = self._linger = True
        elif block.dubious or not (block.keep_old if request.old else block.keep):
            self._closes_after = True
        if self._port.deadlines:
            self._port.clear_timeout(self)
        if self._is_large:
            self._port.admission.complete(self)
        if self._parser.continue_due:
            self._parser.continue_due = False
            self._buffer.put(CONTINUE)
        try:
            answer = handler(request)
        except Exception:  # noqa: BLE001 -- our bug: logged, answered, the member lives
            _log.failure(
                "internal error while handling a {method} request",
                method=request.method,
            )
            answer = INTERNAL_ERROR
        if isinstance(answer, PendingAnswer):
            self._awaited = answer
            answer.listen(self._answer_soon)
        # Response is tested first: most answers are one, and the test for a Deferred is slow.
        elif isinstance(answer, Response) or not isinstance(answer, Deferred):
            self._answer(request, answer)
        else:
            self._awaited = answer
            answer.addCallbacks(self._answer_later, self._failed)
            answer.addErrback(self._broken)
            if request.is_open_ended and (self._input_ended or self._port.is_draining):
                self._closes_after = True
                self._cancel()

    def _answer_soon(self, answer: Answer) -> None:
        """Answer as :meth:`_answer_later`; others wait behind the one who calls."""
        try:
            self._answer_later(answer)
        except Exception:  # noqa: BLE001 -- a bug of ours costs this connection alone
            self._broken(Failure())  # type: ignore[no-untyped-call]  # Twisted's

    def _answer_later(self, answer: Answer) -> None:
        self._awaited = None
        if self._request is not None and not self._closing:
            self._answer(self._request, answer)

    def _cancel(self) -> None:
        awaited, self._awaited = self._awaited, None
        if awaited is not None:
            awaited.cancel()

    def _failed(self, failure: Failure) -> None:
        self._awaited = None
        if self._closing and isinstance(failure.value, CancelledError):
            return
        _log.failure("internal error while handling a request", failure)
        self._answer_later(INTERNAL_ERROR)

    def _broken(self, failure: Failure) -> None:
        """Close after a bug of ours that showed behind an answer."""
        _log.failure("internal error after sending a response", failure)
        self.abort()

    def _answer(self, request: Request, answer: Answer) -> None:
        if self._is_large:
            self._is_large = False
            self._port.admission.leave(self)
        if isinstance(answer, StreamedResponse):
            self._open_stream(request, answer)
            return
        if self._closes_after or answer.last or request.old or request.method == "HEAD":
            data, self._closes_after = self._framing.unusual(
                answer, request, last=self._closes_after
            )
            self._buffer.put(data)
        else:
            self._buffer.put(self._framing.usual(answer, request.block.origin))
        self._done()

    def _open_stream(self, request: Request, answer: StreamedResponse) -> None:
        self._chunked = answer.length is None and not request.old
        if answer.length is None and request.old:
            self._closes_after = True
        head = self._framing.stream_head(answer, request, last=self._closes_after)
        self._buffer.put(head)
        served, stream = self.served, answer.begin(self)
        if self.served == served:
            self._stream = stream
            if not self._working:
                self._buffer.flush()
            if self._port.is_draining or self._input_ended:
                self._closes_after = True
                stream.finish()

    def _done(self) -> None:
        """Go on after a complete answer."""
        self.served += 1
        self._request = None
        self._stream = None
        if self._closes_after:
            self._close()
        elif not self._working:
            if self._may_begin():
                self._work()
            else:
                self._buffer.flush()

    # -- the outlet of a stream ---------------------------------------------------------

    def send(self, piece: bytes) -> None:
        """See ``Outlet.send``."""
        self._buffer.put(chunk(piece) if self._chunked else piece)
        if not self._working:
            self._buffer.flush()

    def end(self, last: bytes = b"") -> None:
        """See ``Outlet.end``."""
        if last:
            self._buffer.put(chunk(last) if self._chunked else last)
        if self._chunked:
            self._buffer.put(LAST_CHUNK)
        self._done()

    # -- writing and closing --------------------------------------------------------------

    def _refuse(self, refusal: Refusal) -> None:
        """Send a refusal, if it has a status, and close."""
        if refusal.status:
            self._buffer.put(refusal_bytes(refusal.status, refusal.body))
            self._linger = True
        self._close()

    def _close(self) -> None:
        if self._closing:
            return
        self._buffer.flush()
        self._closing = True
        self._parser.clear()
        self._port.clear_timeout(self)
        self._port.admission.leave(self)
        self._port.stalled_clients.end(self)
        self._transport.unregisterProducer()
        if self._paused:
            self._paused = False
            self._transport.resumeProducing()
        if self._linger:
            self._port.start_linger_timeout(self)
            self._buffer.half_close()
        else:
            self._port.start_close_timeout(self)
            self._buffer.close()


# A decorator, or Twisted's Protocol as a base, would keep the class from being native.
classImplements(Connection, IProtocol, IPushProducer, IHalfCloseableProtocol)
