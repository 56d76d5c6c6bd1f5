"""The private API of the web UI, as a Klein application."""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Final

from klein import Klein
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web import server
from twisted.web.iweb import IRequest
from twisted.web.resource import IResource
from werkzeug.exceptions import HTTPException, MethodNotAllowed

from kvd.errors import Unavailable
from kvd.frontend.client_port import ClientPort
from kvd.frontend.ui.change_history import ChangeHistory
from kvd.frontend.ui.changes import Root
from kvd.frontend.ui.cluster_page import ClusterPage
from kvd.frontend.ui.current_user import describe_current_user
from kvd.frontend.ui.endpoints import (
    Attachment,
    Endpoint,
    EndpointResult,
    EventStream,
    Query,
    QueryError,
    bad_request,
    encode_json,
    forbidden,
)
from kvd.frontend.ui.events import EventsEndpoint
from kvd.frontend.ui.keys import KeysEndpoints
from kvd.frontend.ui.leases import LeasesEndpoint
from kvd.frontend.ui.search import SearchEndpoint
from kvd.frontend.ui.static_files import COMMON_HEADERS, NO_STORE, POLICY
from kvd.frontend.ui.streams import LiveUpdateStreams
from kvd.frontend.ui.v3_tree import decode_key
from kvd.frontend.ui.viewer import Viewer
from kvd.net.admission.scheduler import STEP_BYTES
from kvd.net.http.exchange import AnyResponse, Request, Response, StreamedResponse
from kvd.net.http.long_responses import BodyWriter
from kvd.net.http.query import parse_query_into
from kvd.net.http.resources import ResponseResource, endpoint, kvd_request_of
from kvd.store.v2.commands import V2Identity
from kvd.store.v2.stats import StoreStats
from kvd.store.v2.text import Value

_ROOTS: Final[dict[str, Root]] = {"v2": "v2", "v3": "v3"}
_JSON: Final = POLICY + NO_STORE + b"Content-Type: application/json\r\n"
_EVENTS: Final = (
    POLICY + b"Cache-Control: no-store, no-transform\r\n"
    b"X-Accel-Buffering: no\r\n"
    b"Content-Type: text/event-stream\r\n"
)
_KEY_PARAMETERS: Final = frozenset({"below", "key"})
# Without the sandbox, a stored value could run as a page with the UI's origin.
_FILE: Final = (
    b"Content-Security-Policy: default-src 'none'; sandbox\r\n"
    + COMMON_HEADERS
    + NO_STORE
    + b"Content-Type: application/octet-stream\r\n"
)


class UiApi:
    """
    The Klein application mounted at ``/ui/api``.

    :param port: the client port, which serves the UI and authenticates its users. Until
        the port opens, the member's keys and permissions may be stale, so no keys are
        served.
    :param lease_seconds: see :class:`kvd.frontend.ui.keys.KeysEndpoints`, which also
        describes ``author_of_revision``.
    """

    app = Klein()
    _log = Logger()

    def __init__(
        self,
        port: ClientPort,
        *,
        changes: ChangeHistory,
        cluster: ClusterPage,
        lease_seconds: Callable[[int], Deferred[int]],
        author_of_revision: Callable[[int], str],
    ) -> None:
        self._port = port
        self._member = member = port.member
        self._scheduler = scheduler = port.scheduler
        self._cluster = cluster
        self._keys = KeysEndpoints(
            member, scheduler, changes, lease_seconds, author_of_revision
        )
        self._leases = LeasesEndpoint(member.v3, port.admission, self._keys.lease_ttl)
        self._events = EventsEndpoint(changes, scheduler, member.wall_time_ns)
        self._admission = member.admission
        self._search = SearchEndpoint(member.v2, member.admission)
        self._streams = LiveUpdateStreams(member, scheduler, changes, cluster)
        # Give the web UI its own v2 store counters, so that its permission checks do
        # not show up in /v2/stats/store.
        self._authorization = port.authorization.with_store_stats(StoreStats())

    @app.route("/me", methods=["GET"])
    @endpoint
    async def current_user(self, request: server.Request) -> AnyResponse:
        """Describe the current user and member."""
        return await self._serve(
            request, partial(describe_current_user, self._member), early=True
        )

    @app.route("/cluster", methods=["GET"])
    @endpoint
    async def describe_cluster(self, request: server.Request) -> AnyResponse:
        """Describe the cluster's health, members, metrics and recent events."""
        return await self._serve(request, self._cluster.describe_cluster, early=True)

    @app.route("/children", methods=["GET"])
    @endpoint
    async def list_children(self, request: server.Request) -> AnyResponse:
        """List one page of a directory."""
        return await self._serve(request, self._keys.list_children)

    @app.route("/key", methods=["GET"])
    @endpoint
    async def describe_key(self, request: server.Request) -> AnyResponse:
        """Describe a key or directory, including its recent changes."""
        return await self._serve(request, self._keys.describe_key)

    @app.route("/value", methods=["GET"])
    @endpoint
    async def download_value(self, request: server.Request) -> AnyResponse:
        """Download the value of a key."""
        return await self._serve(request, self._keys.download_value)

    @app.route("/leases", methods=["GET"])
    @endpoint
    async def list_leases(self, request: server.Request) -> AnyResponse:
        """List leases and locks."""
        return await self._serve(request, self._leases.handle)

    @app.route("/clients", methods=["GET"])
    @endpoint
    async def list_top_clients(self, request: server.Request) -> AnyResponse:
        """List the clients that use the most resources on this member."""
        return await self._serve(request, self._top_clients)

    @app.route("/events", methods=["GET"])
    @endpoint
    async def list_key_changes(self, request: server.Request) -> AnyResponse:
        """List recent key changes."""
        return await self._serve(request, self._events.handle)

    @app.route("/search", methods=["GET"])
    @endpoint
    async def search(self, request: server.Request) -> AnyResponse:
        """Stream the results of a search as server-sent events."""
        return await self._serve(request, self._search.handle)

    @app.route("/stream", methods=["GET"])
    @endpoint
    async def stream_live_updates(self, request: server.Request) -> AnyResponse:
        """Stream metrics and changes as server-sent events."""
        return await self._serve(request, self._streams.handle, early=True)

    @app.handle_errors(Exception)
    def render_error(self, request: IRequest, failure: Failure) -> IResource:
        """Render any failure as JSON."""
        error = failure.value
        if isinstance(error, MethodNotAllowed):
            allow, text = b"Allow: GET\r\n", "This endpoint only supports GET."
            error = QueryError(405, "bad-request", text, headers=allow)
        elif isinstance(error, HTTPException):
            error = QueryError(404, "not-found", "No such web UI endpoint.")
        elif isinstance(error, Unavailable):
            error = QueryError(503, "unavailable", f"{error}")
        elif not isinstance(error, QueryError):
            if not isinstance(error, CancelledError):
                doing = "error while handling the web UI request {name}"
                self._log.failure(doing, failure, name=request.prepath[-1].decode())
            error = QueryError(
                500, "unavailable", "Internal error. See the member's log."
            )
        value = {"code": error.code, "error": str(error), **error.details}
        return ResponseResource(
            self._json_response(error.status, _JSON + error.headers, value)
        )

    async def _top_clients(self, query: Query) -> EndpointResult:
        """
        List the clients with the highest usage. Like ``/debug/clients``, this needs
        root.
        """
        viewer = query.viewer
        if not (viewer.is_root if self._member.auth.enabled else viewer.is_v3_root):
            raise forbidden(viewer, "the list of clients", read=())
        return await self._scheduler.queue_generator(self._port.top_clients.report())

    async def _serve(
        self, web_request: server.Request, operation: Endpoint, *, early: bool = False
    ) -> AnyResponse:
        """
        Authenticate a web UI request, call its endpoint, and encode the result.

        :param early: true if the operation works before a leader has been elected,
            provided that the request does not ask for keys.
        :raises QueryError: the request was rejected.
        """
        request = kvd_request_of(web_request)
        root, params = _read_query(request.query)
        needs_keys = not early or _KEY_PARAMETERS & set(params)
        if needs_keys and root == "v2" and not self._member.config.enable_v2:
            raise QueryError(404, "disabled", "The v2 API is disabled on this member.")
        if needs_keys and not self._port.is_open:
            text = (
                "This member cannot serve keys until the cluster has elected a leader."
            )
            raise QueryError(503, "unavailable", text)
        viewer = await self._authenticate_viewer(request)
        if not self._scheduler.has_time_left():
            # Yield, so that a burst of requests does not block the reactor.
            await self._scheduler.wait_to_start_request()
        result = operation(Query(root, params, request, viewer))
        if isinstance(result, Awaitable):
            result = await result
        if isinstance(result, EventStream):
            return StreamedResponse(200, _EVENTS, result.begin, cors=False)
        if isinstance(result, Attachment):
            headers = b"%bContent-Disposition: %b\r\n" % (
                _FILE,
                result.content_disposition,
            )
            return self._streamed_response(200, headers, result.body)
        return self._json_response(200, _JSON, result)

    async def _authenticate_viewer(self, request: Request) -> Viewer:
        """
        Authenticate the request against both the v2 and the v3 users.

        One password may be valid for both APIs. If authentication is disabled, the
        password is ignored, because it may be meant for a reverse proxy.

        :raises QueryError: the password is wrong.
        """
        auth, v3 = self._member.auth, self._member.v3
        value = request.headers.authorization
        of_v2, of_v3 = V2Identity(), ""
        if auth.enabled:
            v2_pending = self._authorization.authenticate(request)
            found = await v2_pending if isinstance(v2_pending, Deferred) else v2_pending
            of_v2 = found or of_v2
        if v3.accounts.enabled and not value:
            names = request.client.names
            of_v3 = next((name for name in names if name in v3.accounts.users), "")
        elif v3.accounts.enabled:
            v3_pending = self._port.v3_authentication.authenticate(
                value, request.client.address, lambda _: None
            )
            principal = (
                await v3_pending if isinstance(v3_pending, Deferred) else v3_pending
            )
            of_v3 = "" if principal is None else principal.user
        is_known = bool(of_v2.user or of_v3)
        if value and not is_known and self._authorization.writes_require_auth:
            raise QueryError(401, "sign-in", "Incorrect user name or password.")
        return Viewer(of_v2, of_v3, request, auth, v3)

    def _json_response(self, status: int, headers: bytes, value: object) -> AnyResponse:
        body = encode_json(value)
        if len(body) > STEP_BYTES:
            return self._streamed_response(status, headers, body, len(body))
        return Response(status, headers, body, cors=False)

    def _streamed_response(
        self, status: int, headers: bytes, body: Value, held_bytes: int = 0
    ) -> AnyResponse:
        """
        Stream a large response body.

        :param held_bytes: the size of the body, or 0 if it is shared with the store.
        """
        size = len(body)
        headers = b"%bContent-Length: %d\r\n" % (headers, size)
        begin = partial(
            BodyWriter,
            self._admission,
            _iter_chunks(body),
            held_bytes=held_bytes,
            pinned=None if held_bytes else (id(body), size),
        )
        return StreamedResponse(status, headers, begin, length=size, cors=False)


def _read_query(query: str) -> tuple[Root, Mapping[str, str]]:
    """
    Parse a query string into the requested store (``v2`` or ``v3``) and all parameters.

    :raises QueryError: the query string is invalid.
    """
    fields: dict[bytes, bytes] = {}
    problem = parse_query_into(fields, query)
    if problem:
        raise bad_request(f"Invalid query string: {problem}.")
    params = {decode_key(name): decode_key(value) for name, value in fields.items()}
    root = _ROOTS.get(params.get("root", "v2"))
    if root is None:
        raise bad_request("The root parameter must be v2 or v3.")
    return root, params


def _iter_chunks(value: Value) -> Iterator[bytes]:
    for at in range(0, len(value), STEP_BYTES):
        yield bytes(value[at : at + STEP_BYTES])
