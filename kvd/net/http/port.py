"""The HTTP server factory: connection limits, timeouts and graceful shutdown."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IDelayedCall, IProtocol, IReactorTime
from twisted.internet.protocol import Factory

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.principals import Flow
from kvd.net.admission.shared_limit import SharedLimit
from kvd.net.http import common_responses
from kvd.net.http.calls import STOPPING, Call
from kvd.net.http.channel import Http1Connection
from kvd.net.http.connection_limit import ConnectionsByPrincipal
from kvd.net.http.exchange import ClientIdentity, Handler, Request, Response
from kvd.net.http.headers import HeaderBlock, HeaderBlockCache
from kvd.net.http.origins import CROSS_ORIGIN_MESSAGE, OriginPolicy
from kvd.net.http.port_connection import PortConnection
from kvd.net.http.request_line import CONNECT, RequestLine, redirect
from kvd.net.http.response_framing import ResponseEncoder

if TYPE_CHECKING:
    from twisted.web import server


_SWEEP_SECONDS = 1.0
_LINGER_SECONDS = 2.0
REJECTIONS_MAX = 64
"""
Maximum number of connections being rejected with status 503 at one time.

Further connections are closed immediately. The limit is lower if file descriptors are
scarce.
"""


class HttpPort(Factory):
    """
    A factory for HTTP/1.0 and HTTP/1.1 connections. Subclasses provide the routes.

    Connections are accepted immediately, but their requests wait until
    :meth:`start_serving`.

    :ivar serves_half_closed: whether a client that has half-closed still gets its
        responses.
    :ivar any_host: true if ``host-whitelist`` allows every host.
    :ivar connections_max: the configured limit, unless :meth:`limit_connections`
        lowered it.
    :ivar early: prefixes of request lines that are served even before
        :meth:`start_serving`.
    :param wall_time_ns: returns the wall-clock time, for ``Date`` headers.
    :param admission: the member's admission control. A port that serves no member, or
        that must not compete with clients, leaves it out and gets one of its own.
    """

    noisy = False
    serves_half_closed = True

    def __init__(
        self,
        *,
        config: Config,
        clock: IReactorTime,
        wall_time_ns: Callable[[], int],
        admission: AdmissionControl | None = None,
    ) -> None:
        self.settings = config
        self.connections_max = config.connections_max
        self.blocks = HeaderBlockCache(count_max=config.header_count_max)
        self.framing = ResponseEncoder(cors=config.cors, wall_time_ns=wall_time_ns)
        self.is_open = False
        self.early: tuple[bytes, ...] = ()
        self.is_draining = False
        self.connections: set[PortConnection] = set()
        # the in-process and HTTP/2 requests in flight; a dict is used as an ordered set
        self.calls: dict[Call, None] = {}
        # Limits concurrent in-process, embedded and HTTP/2 requests, with a fair share
        # for each client address.
        self._call_quota = SharedLimit(config.connections_max)
        # Connections that were rejected or evicted because of ``connections-max``, but
        # have not closed yet.
        self._rejected: set[PortConnection] = set()
        self._rejections_max = REJECTIONS_MAX
        self._by_principal = ConnectionsByPrincipal()
        # The time at which each connection times out while waiting for a request, for a
        # close, or while idle.
        self.deadlines: dict[PortConnection, float] = {}
        # Connections that are waiting for the first byte of their next request.
        self._idle: set[PortConnection] = set()
        self._idle_seconds = config.idle_timeout / 1000
        self.clock = clock
        self.admission = admission or AdmissionControl(
            clock, AfterReading(clock), config
        )
        self.scheduler = self.admission.scheduler
        self._sweep_call: IDelayedCall | None = None
        self._drained: Deferred[None] | None = None
        self._drain_call: IDelayedCall | None = None
        self.any_host = "*" in config.host_whitelist or not config.host_whitelist
        self.origins = OriginPolicy(config.cors)
        self._hosts = frozenset(host.encode("utf-8") for host in config.host_whitelist)

    def route(self, line: RequestLine, fields: HeaderBlock) -> tuple[str, Handler, int]:
        """
        Return a request's normalized path, its handler and its body size limit.

        A limit of 0 means that the route reads no body.
        """
        raise NotImplementedError

    def route_embedded_request(
        self, line: RequestLine, fields: HeaderBlock, web_request: server.Request
    ) -> tuple[str, Handler, int]:
        """Like :meth:`route`, for a request that a ``twisted.web`` site received."""
        raise NotImplementedError

    # -- Life cycle --------------------------------------------------------------------

    # The type error is ignored because Twisted's Factory declares a narrower return
    # type.
    def buildProtocol(  # type: ignore[override]
        self, addr: IAddress | None
    ) -> Http1Connection | None:
        """Create a connection, or return None to close the socket during shutdown."""
        if self.is_draining:
            return None
        return Http1Connection(self, ClientIdentity(getattr(addr, "host", "")))

    def limit_connections(self, connections: int) -> None:
        """Lower the connection limit, because file descriptors are scarce."""
        self.connections_max = min(self.connections_max, connections)
        self._rejections_max = min(self._rejections_max, max(connections // 4, 1))

    def start_serving(self) -> None:
        """
        Start serving requests, once the member has a leader and has published its
        attributes to the cluster.
        """
        self.is_open = True
        for connection in list(self.connections):
            connection.resume()
        for call in list(self.calls):
            if not call.has_started:
                call.start(self)

    def drain(self, seconds: float) -> Deferred[None]:
        """
        Shut down gracefully, and fire when no connection or call remains.

        In-flight requests complete, watches end and idle connections close. Anything
        that remains after ``seconds`` is aborted.
        """
        self.is_draining = True
        drained: Deferred[None] = Deferred()
        self._drained = drained
        self._drain_call = self.clock.callLater(
            seconds, self._abort_remaining_connections
        )
        for connection in list(self.connections):
            connection.drain()
        for call in list(self.calls):
            call.drain()
        self._finish_drain_if_idle()
        return drained

    def _abort_remaining_connections(self) -> None:
        self._drain_call = None
        for connection in list(self.connections):
            connection.abort()
        for call in list(self.calls):
            call.abort()
        self._finish_drain_if_idle()

    def _finish_drain_if_idle(self) -> None:
        if self._drained is None or self.connections or self.calls:
            return
        if self._drain_call is not None:
            self._drain_call.cancel()
            self._drain_call = None
        if self._sweep_call is not None:
            self._sweep_call.cancel()
            self._sweep_call = None
        self.admission.ledger.stop()
        self.admission.deadlines.stop()
        drained, self._drained = self._drained, None
        drained.callback(None)

    def add_certificate_names(
        self,
        client: ClientIdentity,
        transport: object,  # noqa: ARG002 -- used by subclasses
    ) -> ClientIdentity:
        """Return the client's identity. Subclasses add the names in its certificate."""
        return client

    @property
    def is_auth_enabled(self) -> bool:
        """Whether authentication is enabled."""
        return False

    def track_connection(self, client: ClientIdentity) -> Flow:
        """
        Start tracking a new connection's CPU time and memory use for admission control.
        """
        return self.admission.track_connection(
            client.address, client.names, is_auth_enabled=self.is_auth_enabled
        )

    # -- Calls: requests that have no HTTP/1 connection --------------------------------

    def submit(self, call: Call) -> None:
        """
        Accept an in-process, embedded or HTTP/2 request (a *call*), and serve it once
        the server is ready.

        ``connections-max`` limits calls separately from connections, and calls beyond
        it are rejected. A remote address may use no more of the limit than it leaves
        free for others.
        """
        if self.is_draining:
            call.reject(STOPPING)
        elif not self._call_quota.acquire(call.address, 1):
            call.reject(f"too many requests: {len(self.calls)} are already in flight")
        else:
            self.calls[call] = None
            call.set_owner(self)
            if self.is_open or call.request_line_starts_with(self.early):
                call.start(self)

    def on_call_finished(self, call: Call) -> None:
        """
        Stop counting a finished in-process or HTTP/2 request against
        ``connections-max``.
        """
        if self.calls.pop(call, self) is None:
            self._call_quota.release(call.address, 1)
        self._finish_drain_if_idle()

    # -- Called by connections ---------------------------------------------------------

    def admit_connection(self, connection: PortConnection) -> bool:
        """
        Register a new connection. Return False if it must be rejected.

        At the connection limit, another client's connection may be closed gracefully
        instead, so that one client cannot lock out the others. If too many connections
        are already closing, the evicted or rejected one is aborted. Otherwise they
        could use up the file descriptors that the WAL needs.
        """
        if len(self.connections) >= self.connections_max:
            is_crowded = len(self._rejected) >= self._rejections_max
            victim = (
                self._by_principal.find_connection_to_evict(connection) or connection
            )
            self._rejected.add(victim)
            self.connections.discard(victim)
            self._by_principal.remove(victim)
            if is_crowded:
                victim.abort()
            elif victim is not connection:
                victim.drain()
            if victim is connection:
                return False
        self.connections.add(connection)
        self._by_principal.add(connection)
        self.start_idle_timeout(connection)
        return True

    def upgrade_to_http2(
        self, connection: PortConnection, client: ClientIdentity
    ) -> IProtocol | None:
        """
        Replace an HTTP/1 connection with a new HTTP/2 connection, and return it.

        Return None if this port does not support HTTP/2.
        """
        successor = self.create_http2_connection(client)
        if successor is None:
            return None
        self.clear_timeout(connection)
        self.connections.discard(connection)
        self._by_principal.remove(connection)
        self.connections.add(successor)
        self._by_principal.add(successor)
        return cast(IProtocol, successor)

    def create_http2_connection(self, client: ClientIdentity) -> PortConnection | None:  # noqa: ARG002 -- used by subclasses
        """
        Create an HTTP/2 connection, or return None if this port does not support it.
        """
        return None

    def connection_closed(self, connection: PortConnection) -> None:
        """
        Remove a closed connection from the server's connection count and timeouts.
        """
        self.connections.discard(connection)
        self._rejected.discard(connection)
        self._by_principal.remove(connection)
        self.clear_timeout(connection)
        self._finish_drain_if_idle()

    def start_request_timeout(self, connection: PortConnection, *, body: bool) -> bool:
        """
        Start the timeout for receiving a request's headers or body.

        Return False if such a timeout is already running.
        """
        if connection in self._idle:
            self.clear_timeout(connection)
        if connection in self.deadlines:
            return False
        settings = self.settings
        timeout = settings.body_timeout if body else settings.header_timeout
        self._set_deadline(connection, timeout / 1000)
        return True

    def clear_timeout(self, connection: PortConnection) -> None:
        """Cancel a connection's timeout."""
        self.deadlines.pop(connection, None)
        self._idle.discard(connection)

    def start_idle_timeout(self, connection: PortConnection) -> None:
        """Start the idle timeout, unless it is disabled or a timeout is running."""
        if self._idle_seconds and self.is_open and connection not in self.deadlines:
            self._idle.add(connection)
            self._set_deadline(connection, self._idle_seconds)

    def start_linger_timeout(self, connection: PortConnection) -> None:
        """Limit how long a client may keep sending after the server has half-closed."""
        self._set_deadline(connection, _LINGER_SECONDS)

    def start_close_timeout(self, connection: PortConnection) -> None:
        """Limit how long a client may take to read the data sent before a close."""
        self._set_deadline(connection, self.settings.body_timeout / 1000)

    def _set_deadline(self, connection: PortConnection, seconds: float) -> None:
        self.deadlines[connection] = self.clock.seconds() + seconds
        self._schedule_timeout_check()

    def _schedule_timeout_check(self) -> None:
        if self._sweep_call is None:
            self._sweep_call = self.clock.callLater(
                _SWEEP_SECONDS, self._check_timeouts
            )

    def _check_timeouts(self) -> None:
        self._sweep_call = None
        now = self.clock.seconds()
        for connection, due in self.deadlines.items():
            if due <= now:
                # Thousands can be due, and each one takes several system calls.
                time_out = partial(self._time_out, connection, due)
                self.scheduler.queue_cleanup(time_out, connection.flow)
        if self.deadlines:
            self._schedule_timeout_check()

    def _time_out(self, connection: PortConnection, due: float) -> None:
        if self.deadlines.get(connection) != due:
            return  # The connection has made progress, or closed, since it was queued.
        is_idle = connection in self._idle
        self.clear_timeout(connection)
        if is_idle:
            connection.drain()
        else:
            connection.time_out()

    # -- Checks that apply to every route ----------------------------------------------

    def disallowed_host_handler(
        self, line: RequestLine, fields: HeaderBlock
    ) -> Handler | None:
        """Return an error handler if ``host-whitelist`` omits the host, else None."""
        # TLS hostname verification already prevents DNS rebinding.
        if self.any_host or line.secure:
            return None
        host = fields.host if line.host is None else line.host
        return (
            None if _host_name(host or b"") in self._hosts else _reject_disallowed_host
        )

    def is_cross_origin(self, line: RequestLine, fields: HeaderBlock) -> bool:
        """Return whether a request comes from another origin that may not write."""
        host = fields.host if line.host is None else line.host
        return self.origins.is_cross_origin(fields.origin, host or b"", fields.fields)

    def path_redirect_handler(self, line: RequestLine) -> Handler | None:
        """
        Return a handler that redirects a non-normalized path, or responds to the
        request target ``*``.

        Return None for any other request.
        """
        if line.clean or line.method == CONNECT:
            return None
        if line.path == "*":
            return _empty_star if line.method == "OPTIONS" else _bad_star
        path = line.path.encode("utf-8", "surrogateescape")
        target = redirect(path, line.query, line.prefix)
        if target is None:
            return None
        return constant_handler(common_responses.moved_permanently(line.method, target))


def _host_name(host: bytes) -> bytes:
    """Strip the port from a host, if there is one, like Go's ``net.SplitHostPort``."""
    if host.startswith(b"["):
        name, bracket, port = host[1:].partition(b"]")
        return name if bracket and port.startswith(b":") else host
    return host.partition(b":")[0] if host.count(b":") == 1 else host


def constant_handler(response: Response) -> Handler:
    """Return a handler that gives the same response to every request."""
    return lambda _request: response


empty = constant_handler(common_responses.EMPTY)
"""The handler for OPTIONS requests, which responds with an empty 200."""

not_found = constant_handler(common_responses.NOT_FOUND)
"""The handler that responds with 404, for example to requests for a disabled API."""

reject_cross_origin_write = constant_handler(
    common_responses.plain_error(403, CROSS_ORIGIN_MESSAGE)
)
"""Handler for a cross-origin write that :class:`OriginPolicy` does not allow."""

_empty_star = constant_handler(common_responses.EMPTY_STAR)
_bad_star = constant_handler(common_responses.BAD_STAR)


def _reject_disallowed_host(request: Request) -> Response:
    return common_responses.misdirected_request(request.headers.host or b"")
