"""The port of ``listen-metrics-urls``: metrics and health checks only."""

from __future__ import annotations

from collections.abc import Callable

import attrs
from twisted.internet.interfaces import IReactorTime

from kvd.config import Config
from kvd.net.http.exchange import Handler
from kvd.net.http.headers import HeaderBlock
from kvd.net.http.port import HttpPort, not_found
from kvd.net.http.request_line import RequestLine

PATHS = frozenset(("/metrics", "/health", "/livez", "/readyz"))
_CHECKS = ("/livez/", "/readyz/")
_CONNECTIONS_MAX = 100  # these come out of the member's reserved file descriptors


def metrics_settings(config: Config) -> Config:
    """Return the metrics port's settings: no CORS and no host whitelist, as in etcd."""
    return attrs.evolve(
        config,
        cors=(),
        host_whitelist=(),
        connections_max=min(config.connections_max, _CONNECTIONS_MAX),
    )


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

    def route(self, line: RequestLine, fields: HeaderBlock) -> tuple[str, Handler, int]:  # noqa: ARG002 -- no header counts
        """Return the request's path, its handler, and a body size limit of 0."""
        path = line.path
        elsewhere = self.unclean_path_handler(line)
        if elsewhere is not None:
            return path, elsewhere, 0
        is_known = path in PATHS or path.startswith(_CHECKS)
        return path, self._handler if is_known else not_found, 0
