"""The proxy's client port, which serves some requests itself and forwards the rest."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial

from twisted.internet.interfaces import IReactorTime

from kvd.config import Config
from kvd.frontend.ui.static_files import (
    API,
    PREFIX,
    StaticFiles,
    redirect_to_ui,
    should_redirect_to_ui,
)
from kvd.net.http import common_responses
from kvd.net.http.exchange import Handler, Request, Response
from kvd.net.http.headers import HeaderBlock
from kvd.net.http.port import (
    HttpPort,
    constant_handler,
    empty,
    not_found,
    reject_cross_origin_write,
)
from kvd.net.http.request_line import CONNECT, RequestLine
from kvd.server.proxy.forwarder import Forwarder

_ENDPOINTS_PATH = "/v2/config/local/proxy"
_READS = frozenset(("GET", "HEAD"))


class ProxyPort(HttpPort):
    """
    Serves HTTP clients with the same behavior as etcd's v2 proxy.

    :param metrics: returns all metrics in the Prometheus text format.
    """

    # As in etcd, a client that half-closes its connection gets no response. Most such
    # clients are gone, and a member may take arbitrarily long to respond.
    serves_half_closed = False

    def __init__(
        self,
        *,
        config: Config,
        forwarder: Forwarder,
        metrics: Callable[[], bytes],
        clock: IReactorTime,
        wall_time_ns: Callable[[], int],
    ) -> None:
        super().__init__(config=config, clock=clock, wall_time_ns=wall_time_ns)
        self._forwarder = forwarder
        self._metrics = metrics
        # The proxy serves only the web UI's static files, and forwards the UI's API
        # requests. If the members run etcd, which lacks that API, the UI falls back to
        # working without the API.
        self._ui_files = None if config.ui == "off" else StaticFiles()
        self._readonly = config.proxy == "readonly"
        self._request_bytes_max = config.max_v2_request_bytes

    def route(self, line: RequestLine, fields: HeaderBlock) -> tuple[str, Handler, int]:
        """
        Return a request's path, its handler, and its body size limit (0: no body).

        The checks run in the same order as in etcd's proxy: Host, ``*``, path cleaning,
        metrics, read-only mode, OPTIONS, routes. The origin is checked before routes.
        """
        path = line.path
        own = self._local_handler(line, fields)
        if own is not None:
            return path, own, 0
        host = fields.host if line.host is None else line.host
        forward = partial(self._forwarder.forward, host=host)
        return path, forward, self._request_bytes_max

    def _local_handler(self, line: RequestLine, fields: HeaderBlock) -> Handler | None:
        """Return the handler for a request that the proxy serves itself, or None."""
        rejection = self.disallowed_host_handler(line, fields)
        if rejection is not None:
            return rejection
        redirect = self.path_redirect_handler(line)
        if redirect is not None:
            return _without_cors(redirect)
        if line.method == CONNECT:
            return _without_cors(not_found)
        if line.path == "/metrics":
            return self._serve_metrics
        if self._readonly and line.method != "GET":
            return _reject_write
        if line.method == "OPTIONS":
            return empty
        is_write = line.method not in _READS
        if fields.origin and is_write and self.is_cross_origin(line, fields):
            # Reject all cross-origin writes, because the proxy cannot verify their
            # credentials.
            return reject_cross_origin_write
        if line.path == _ENDPOINTS_PATH:
            return self._list_endpoints
        if self._ui_files is None or line.path.startswith(API):
            return None
        if should_redirect_to_ui(line.method, line.path, fields):
            return constant_handler(redirect_to_ui(line.prefix))
        return self._ui_files.respond if line.path.startswith(PREFIX) else None

    def _serve_metrics(self, _request: Request) -> Response:
        return Response(200, common_responses.METRICS, self._metrics(), cors=False)

    def _list_endpoints(self, request: Request) -> Response:
        if request.method != "GET":
            return common_responses.method_not_allowed(["GET"])
        urls = list(self._forwarder.endpoints.available())
        shown = json.dumps({"endpoints": urls}, separators=(",", ":"))
        return common_responses.go_style_text_response(f"{shown}\n".encode("ascii"))


def _without_cors(handler: Handler) -> Handler:
    """
    Wrap a handler to omit CORS headers, as etcd's proxy does for some responses.

    etcd sends those responses before its CORS handler runs.
    """

    def handle(request: Request) -> Response:
        response = handler(request)
        if not isinstance(response, Response):
            raise TypeError(response)
        return response._replace(cors=False)

    return handle


def _reject_write(request: Request) -> Response:
    """
    Respond with 501 to a non-GET request, because the proxy is read-only.

    As in Go, the response to a HEAD request has no Content-Length.
    """
    return Response(501, b"", b"", framed=request.method != "HEAD", cors=False)
