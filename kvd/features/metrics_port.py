"""The port of ``listen-metrics-urls``: metrics and health checks only."""

from collections.abc import Callable

import attrs
from twisted.internet.interfaces import IReactorTime

from kvd.base.services import FunctionService
from kvd.config import Config
from kvd.net.http.common_responses import go_style_text_response, plain_error
from kvd.net.http.exchange import Handler, Request, Response
from kvd.net.http.port import DRAIN_SECONDS, HttpPort, not_found
from kvd.net.http.request_line import RequestLine
from kvd.net.listeners.listeners import ListenerGroup

PATHS = frozenset(("/metrics", "/health", "/livez", "/readyz"))
_CHECKS = ("/livez/", "/readyz/")
# The limit on metrics connections is low, because they use the few file descriptors
# that the member sets aside for purposes other than client connections.
_CONNECTIONS_MAX = 100


def metrics_settings(config: Config) -> Config:
    """Return the metrics port's settings: no CORS and any host, as in etcd."""
    limit = min(config.connections_max, _CONNECTIONS_MAX)
    return attrs.evolve(config, cors=(), host_whitelist=("*",), connections_max=limit)


def handle_without_raft(request: Request, state: str) -> Response:
    """
    Handle a request to a member that is reading its WAL, waiting to join, or stopping.

    Such a member passes the liveness probe, because a restart would only repeat the
    wait.

    :param state: "starting" or "stopping".
    """
    if f"{request.path}/".startswith("/livez/"):
        return go_style_text_response(b"ok\n")
    return plain_error(503, f"this member is {state}; its log says what it waits for")


class MetricsPort(HttpPort):
    """
    Serves metrics and health checks with a separate connection limit, so that client
    load cannot lock out a probe.

    :param config: see :func:`metrics_settings`.
    :param handler: handles the requests for ``PATHS``.
    """

    def __init__(
        self,
        *,
        config: Config,
        handler: Handler,
        clock: IReactorTime,
        wall_time_ns: Callable[[], int],
    ) -> None:
        super().__init__(config=config, clock=clock, wall_time_ns=wall_time_ns)
        self._handler = handler

    def service(self, ports: ListenerGroup) -> FunctionService:
        """Return a service that runs this server on ports that are already bound."""

        def start() -> None:
            self.start_serving()
            ports.accept(self)

        async def stop() -> None:
            await ports.close()
            await self.drain(DRAIN_SECONDS)

        return FunctionService("metrics port", start, stop)

    def route(
        self, line: RequestLine, *_: object, **__: object
    ) -> tuple[str, Handler, int]:
        """Return the request's path, its handler, and a body size limit of 0."""
        path = line.path
        elsewhere = self.path_redirect_handler(line)
        if elsewhere is not None:
            return path, elsewhere, 0
        is_known = path in PATHS or path.startswith(_CHECKS)
        return path, self._handler if is_known else not_found, 0
