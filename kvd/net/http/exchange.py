"""Requests and answers as handlers see them, without a transport."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, Protocol, TypeAlias

from twisted.internet.defer import Deferred

from kvd.base.value_class import ValueClass
from kvd.net.http.headers import HeaderBlock


class Client:
    """
    The other end of a connection: its address, and the names in its certificate.

    :ivar address: address of its host; empty where it has none.
    :ivar names: the names that its certificate was verified for, in the order of the
        chains; none without TLS.
    :ivar authenticated: the credentials last accepted on this connection, and their user.
    """

    def __init__(self, address: str = "", names: tuple[str, ...] = ()) -> None:
        self.address = address
        self.names = names
        self.authenticated: object = None


NO_CLIENT = Client()


class Request:
    """
    One complete request, as a handler gets it.

    :ivar path: decoded and clean, with surrogateescape.
    :ivar query: query string as sent, with surrogateescape; empty when there is none.
    :ivar is_http10: HTTP/1.0.
    :ivar body: the body, if this route reads bodies.
    :ivar form_problem: reason why the body cannot be read as a form, empty if it can.
    :ivar form: its fields, if it was so long that it was read before it is answered.
    :ivar client: its sender.
    :ivar user: name of the user who was found for it; empty: none, or nobody has looked.
    :ivar is_open_ended: true if its answer may take for ever, as that of a lock: it is
        cancelled once the client sends no more, and when the server stops.
    :ivar on_applied: records the request in the audit log, given the state machine's
        result; None if it needs no such record, or has one already.
    """

    def __init__(
        self,
        method: str,
        path: str,
        query: str,
        block: HeaderBlock,
        is_http10: bool = False,
        body: bytes = b"",
        form_problem: str = "",
    ) -> None:
        self.method = method
        self.path = path
        self.query = query
        self.block = block
        self.is_http10 = is_http10
        self.body = body
        self.form_problem = form_problem
        self.client = NO_CLIENT
        self.user = ""
        self.form: dict[bytes, bytes] | None = None
        self.is_open_ended = False
        self.on_applied: Callable[[Request, object], None] | None = None

    def apply_observer(self) -> Callable[[object], None] | None:
        """Return the observer for this request's proposal, and drop the parsed body."""
        if self.on_applied is None:
            return None
        # The observer may outlive the connection, and the body may be large.
        self.body, self.form = b"", None
        return partial(self.on_applied, self)


class Response(ValueClass):
    """
    A complete response.

    :ivar headers: the application's own, each ``Name: value`` with its line end, in
        the order of their names; framing, date and CORS are the channel's.
    :ivar framed: False where etcd sends no length, or ``headers`` have it already.
    :ivar last: close the connection afterwards; ``headers`` say so already.
    :ivar late: headers that Go adds itself, behind the length.
    :ivar cors: False where etcd answers before it looks at origins.
    """

    __slots__ = ("status", "headers", "body", "framed", "last", "late", "cors")

    def __init__(
        self,
        status: int,
        headers: bytes,
        body: bytes,
        framed: bool = True,
        last: bool = False,
        late: bytes = b"",
        cors: bool = True,
    ) -> None:
        self.status: Final = status
        self.headers: Final = headers
        self.body: Final = body
        self.framed: Final = framed
        self.last: Final = last
        self.late: Final = late
        self.cors: Final = cors


class BodySink(Protocol):
    """The open end of an answer whose body is sent piece by piece."""

    @property
    def blocked(self) -> bool:
        """True if the client does not take what it was sent."""

    def send(self, chunk: bytes) -> None:
        """Send one more piece at once."""

    def end(self, last: bytes = b"") -> None:
        """Send a last piece, and end the body."""

    def abort(self) -> None:
        """Close the connection; the body stays incomplete."""


class BodyProducer(Protocol):
    """The source of a body that is sent piece by piece: a watch, a long listing."""

    @property
    def is_idle(self) -> bool:
        """True if the stream waits for an event, as a watch does between two."""

    @property
    def held_bytes(self) -> int:
        """Memory held for a client that does not read, without the transport's."""

    def resume(self) -> None:
        """Send again: the client takes data, the outlet is not blocked any more."""

    def stop(self) -> None:
        """Stop and send nothing more: the client is gone."""

    def finish(self) -> None:
        """End the body now, cleanly: the server is stopping."""


class StreamedResponse(NamedTuple):
    """
    A response whose head leaves now and whose body comes piece by piece.

    :ivar length: bytes that the body will have, as in ``headers`` (0 where the method
        or the status allows none); None: it is sent in chunks.
    :ivar phrase: reason phrase of an answer that another server gave. ``headers`` are then
        complete but for CORS and the framing.
    :ivar cors: False for what no other site may read, whatever ``cors`` says.
    """

    status: int
    headers: bytes
    begin: Callable[[BodySink], BodyProducer]
    length: int | None = None
    phrase: bytes = b""
    cors: bool = True


AnyResponse: TypeAlias = Response | StreamedResponse

ResponseObserver: TypeAlias = Callable[[Request, AnyResponse | None], None]
"""Is told of the answer to a request; None: its client has left."""


class PendingResponse:
    """
    An answer that comes in a later turn, for the busiest requests.

    It does what is needed of a Deferred, at a tenth of the cost: there is one listener, and
    whoever gives the answer has caught all errors.

    :param on_cancel: called when nobody listens any more.
    """

    def __init__(self, on_cancel: Callable[[], None]) -> None:
        self._on_cancel = on_cancel
        self._listener: Callable[[AnyResponse], None] | None = None
        self._observer: ResponseObserver | None = None
        self._request: Request | None = None  # there is one with an observer

    def observe(self, observer: ResponseObserver, request: Request) -> None:
        """Tell an observer of the answer to this request, before the listener gets it."""
        self._observer = observer
        self._request = request

    def listen(self, listener: Callable[[AnyResponse], None]) -> None:
        """Set the listener, in the turn in which this was made; it must not raise."""
        self._listener = listener

    def deliver(self, response: AnyResponse) -> None:
        """Give the answer, unless it was cancelled."""
        listener, self._listener = self._listener, None
        if listener is not None:
            if self._request is not None and self._observer is not None:
                self._observer(self._request, response)
            listener(response)

    def cancel(self) -> None:
        """Listen no more."""
        if self._listener is not None:
            self._listener = None
            self._on_cancel()
            if self._request is not None and self._observer is not None:
                self._observer(self._request, None)

    def deferred(self) -> Deferred[AnyResponse]:
        """Make a Deferred that fires with the answer."""
        response: Deferred[AnyResponse] = Deferred(lambda _: self.cancel())
        self.listen(response.callback)
        return response


RouteResult: TypeAlias = AnyResponse | Deferred[Response] | Deferred[AnyResponse]
"""The result of most routes: an answer at once, or in a later turn."""

Handler: TypeAlias = Callable[
    [Request], AnyResponse | Deferred[AnyResponse] | PendingResponse
]


def as_chainable(
    response: AnyResponse | Deferred[AnyResponse] | PendingResponse,
) -> AnyResponse | Deferred[AnyResponse]:
    """Convert a pending answer to a Deferred, to which callbacks can be added."""
    return response.deferred() if isinstance(response, PendingResponse) else response
