"""Calls of the v3 API as its services see them: without HTTP/2, and without JSON."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeAlias, cast

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from kvd.net.http.exchange import NO_CLIENT, Client
from kvd.replica.node.interfaces import ApplyObserver
from kvd.store.mvcc.accounts import Principal
from kvd.store.mvcc.messages import METHODS, AlarmRequest, Message, Method
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status

if TYPE_CHECKING:
    from kvd.frontend.v3.audit import AuditedCall

READ_ONLY_TRAITS: Final = frozenset(("reads", "signs-in"))
"""Traits of the methods that change nothing, so that the page of any site may call them."""


def lists_alarms(request: Message) -> bool:
    """
    True if a request only lists alarms, as ``etcdctl endpoint health`` does: that needs no
    rights, for otherwise a healthy member is reported as unhealthy to a client that has few.
    """
    return isinstance(request, AlarmRequest) and request.action == AlarmRequest.GET


MESSAGE_OVERHEAD_BYTES: Final = 512 << 10
"""Size that a message may have beyond the largest request for the log."""

CHUNK_BYTES: Final = 32 << 10
"""Bytes from which on a piece of a long message is complete."""

_TIMEOUT_DIGITS_MAX: Final = 8
_UNIT_SECONDS: Final = {
    ord("H"): 3600.0,
    ord("M"): 60.0,
    ord("S"): 1.0,
    ord("m"): 1e-3,
    ord("u"): 1e-6,
    ord("n"): 1e-9,
}


def parse_grpc_timeout(value: bytes) -> float | None:
    """Seconds that a client waits, by its field ``grpc-timeout``; None if it is none."""
    # Written out: a regular expression is dear after a pause (docs/design/compiled.rst).
    if not 1 <= len(value) - 1 <= _TIMEOUT_DIGITS_MAX:
        return None
    number = 0
    for at in range(len(value) - 1):
        digit = value[at] - ord("0")
        if not 0 <= digit <= 9:
            return None
        number = number * 10 + digit
    unit = _UNIT_SECONDS.get(value[-1])
    return None if unit is None else number * unit


class BadBodyError(RequestRejected):
    """
    Raised for a JSON body that is no message; the text says why, for the client.

    It stands here since this module is compiled, as its base class is.
    """

    def __init__(self, text: str) -> None:
        super().__init__(Rejection(Status.INVALID_ARGUMENT, text))


class Caller:
    """
    The client of a call, and what it sent beside its request.

    :ivar metadata: lower-case names, without those of HTTP/2 and gRPC themselves; values
        of names that end in ``-bin`` are decoded.
    :ivar principal: the user, once it was found; None: none, or nobody has looked.
    :ivar audit_record: the notes on this call for the audit log; None: there is no such log.
    """

    def __init__(
        self, client: Client = NO_CLIENT, metadata: Mapping[str, bytes] | None = None
    ) -> None:
        self.client = client
        self.metadata: Mapping[str, bytes] = metadata or {}
        self.principal: Principal | None = None
        self.audit_record: AuditedCall | None = None

    def apply_observer(self) -> ApplyObserver | None:
        """Return the observer that records this call's proposal in the audit log."""
        return None if self.audit_record is None else self.audit_record.on_applied

    def requester_field(self) -> bytes:
        """Encode who asks, to follow a request into the log."""
        return b"" if self.principal is None else self.principal.requester_field()


class ChunkedMessage(NamedTuple):
    """
    An encoded message that is too long to be made or sent in one turn.

    :ivar size: bytes of all pieces together.
    :ivar chunks: made lazily, each in a bounded time and of at most 64 KiB or one record;
        each begins and ends between two fields of the message, so that it is a message
        itself.
    :ivar is_nested: a field is long itself: only all pieces together are a message.
    :ivar written_revision: the revision that its transaction created; 0: none.
    """

    size: int
    chunks: Iterator[bytes]
    is_nested: bool = False
    written_revision: int = 0


Encoded: TypeAlias = bytes | ChunkedMessage
"""A response, encoded as protobuf does."""


def join_chunks(response: Encoded) -> bytes:
    """The bytes of a response that is short, or has to be read as a whole."""
    if isinstance(response, bytes):
        return response
    return b"".join(response.chunks)


def encoded_size(response: Encoded) -> int:
    """Bytes of a response."""
    return len(response) if isinstance(response, bytes) else response.size


def coalesce_chunks(parts: Iterator[bytes]) -> Iterator[bytes]:
    """
    Put small parts of a message together, for the pieces of a :class:`ChunkedMessage`.

    Long ones are pieces by themselves, so that all who are sent the same one share it.
    """
    batch: list[bytes] = []
    size = 0
    for part in parts:
        if batch and len(part) >= CHUNK_BYTES:
            yield b"".join(batch)
            batch = []
            size = 0
        batch.append(part)
        size += len(part)
        if size >= CHUNK_BYTES:
            yield b"".join(batch)
            batch = []
            size = 0
    if batch:
        yield b"".join(batch)


class ResponseOutlet(Protocol):
    """The end of a streaming call that takes responses to its client."""

    @property
    def blocked(self) -> bool:
        """True if the client does not take what it was sent."""

    def send(self, response: Encoded) -> None:
        """Send one more response; behind those before it, whatever ``blocked`` says."""

    def end(self, refusal: Rejection | None = None) -> None:
        """End the call behind what was sent: with status 0, or with a refusal's."""


class RequestStream(Protocol):
    """The server's side of a streaming call: takes requests as they come."""

    def received(self, request: Any) -> Deferred[None] | None:  # noqa: ANN401 -- a message of the method's class
        """
        Take the next request.

        :returns: fires when the request after it may come; None: at once.
        """

    def half_closed(self) -> None:
        """Note that the client sends no more requests; it still listens."""

    def resume(self) -> None:
        """Send again: the outlet is not blocked any more."""

    def stop(self) -> None:
        """Stop and send nothing more: the call was cancelled, or its client is gone."""


ResponseCallbacks: TypeAlias = tuple[
    Callable[[Encoded], None], Callable[[Failure], None]
]
"""The function that takes a response, and the one that takes a failure; neither raises."""


class PendingResponse:
    """
    A response that comes in a later turn, for the busiest writes.

    It has one listener in the place of a Deferred, which would take a twelfth of such a write.

    :ivar listener: is to be set in the turn in which this was made; None once it was told, or has
        gone.
    """

    def __init__(self) -> None:
        self.listener: ResponseCallbacks | None = None

    def cancel(self) -> None:
        """Listen no more; of a response that is being made the listener still hears a failure."""
        self.listener = None

    def deferred(self) -> Deferred[Encoded]:
        """Listen by a Deferred."""
        response: Deferred[Encoded] = Deferred(lambda _: self.cancel())
        self.listener = response.callback, response.errback
        return response


UnaryResult: TypeAlias = Encoded | Deferred[Encoded] | PendingResponse
"""The result of a method with one response: that response, now or later."""


def chainable(result: UnaryResult) -> Encoded | Deferred[Encoded]:
    """Make of a reply what may be the result of a Deferred's callback."""
    return result.deferred() if isinstance(result, PendingResponse) else result


# The request is a message of the method's class; each function says which.
UnaryHandler: TypeAlias = Callable[[Caller, Any], UnaryResult]
"""
Answers a call with one request and one response. Raises or fails with
:class:`kvd.store.mvcc.rpc_errors.RequestRejected`; cancelling the reply means that nobody listens any more.
"""

StreamHandler: TypeAlias = Callable[[Caller, ResponseOutlet], RequestStream]
"""Opens a streaming call; raises :class:`kvd.store.mvcc.rpc_errors.RequestRejected`."""


class Rpc:
    """
    A method with the function that carries it out: one of both.

    :ivar unary: the function of a method with one request and one response.
    :ivar open: the function of a method with a stream of requests, of responses, or both.
    """

    def __init__(
        self,
        path: str,
        *,
        unary: UnaryHandler | None = None,
        open_: StreamHandler | None = None,
    ) -> None:
        self.method: Method = METHODS[path]
        self.unary = unary
        self.open = open_

    def invoke(self, caller: Caller, request: Message) -> Deferred[Encoded]:
        """Call a method with one response; the Deferred fails with whatever it raises."""
        handler = cast(UnaryHandler, self.unary)
        return succeed(request).addCallback(
            lambda _: chainable(handler(caller, request))
        )


Rpcs: TypeAlias = Mapping[str, Rpc]
"""All methods that a member serves, by path: ``/etcdserverpb.KV/Put``."""


def service_rpcs(
    name: str,
    service: object,
    adapt: Callable[[Any], UnaryHandler] = lambda function: function,
) -> Rpcs:
    """
    Make the methods of a service: ``LeaseGrant`` is carried out by its ``lease_grant``.

    :param name: name of the service, with its package.
    :param answering: makes the function of a method without streams of what the service has.
    """
    rpcs = {}
    for path, method in METHODS.items():
        if path.startswith(f"/{name}/"):
            pairs = pairwise(f" {path[len(name) + 2 :]}")
            letters = [f"_{b}" if a.islower() and b.isupper() else b for a, b in pairs]
            function = getattr(service, "".join(letters).lower())
            if method.client_streams or method.server_streams:
                rpcs[path] = Rpc(path, open_=function)
            else:
                rpcs[path] = Rpc(path, unary=adapt(function))
    return rpcs


UnaryInterceptor: TypeAlias = Callable[[Method, UnaryHandler, Caller, Any], UnaryResult]
"""Stands before a method with one response, which it gets and may call, or refuse to."""

StreamInterceptor: TypeAlias = Callable[
    [Method, StreamHandler, Caller, ResponseOutlet], RequestStream
]
"""Stands before a method with a stream."""


def intercept(
    rpcs: Rpcs,
    *,
    unary: UnaryInterceptor,
    open_: StreamInterceptor | None = None,
    exempt_traits: frozenset[str] = frozenset(),
) -> Rpcs:
    """
    Put a gate before methods, through which all of their calls go.

    :param open_: the gate of streams; None: they pass without one.
    :param free: traits of methods that skip the gate (``proto/kvdpb/traits.proto``).
    """
    wrapped = dict(rpcs)
    for path, rpc in rpcs.items():
        method = rpc.method
        if method.traits & exempt_traits:
            continue
        if rpc.unary is not None:
            wrapped[path] = Rpc(path, unary=partial(unary, method, rpc.unary))
        elif rpc.open is not None and open_ is not None:
            wrapped[path] = Rpc(path, open_=partial(open_, method, rpc.open))
    return wrapped
