"""The standard gRPC health checking service, ``grpc.health.v1.Health``."""

from __future__ import annotations

from typing import Final

from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import Caller, Encoded, RequestStream, ResponseOutlet
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status
from kvd.store.protobuf.messages import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthListEntry,
    HealthListRequest,
    HealthListResponse,
)

_UNKNOWN: Final = Rejection(Status.NOT_FOUND, "unknown service")


class HealthService:
    """
    Implements the gRPC Health service.

    Only the empty service name, which stands for the whole member, is known. It is
    always reported as serving. Use ``/readyz`` to check whether the member has a
    leader.
    """

    def check(self, _: Caller, request: HealthCheckRequest) -> Encoded:
        """Report that the member is serving."""
        if request.service:
            raise RequestRejected(_UNKNOWN)
        status = HealthCheckResponse.SERVING
        return HealthCheckResponse(status=status).SerializeToString()

    def list(self, _: Caller, _request: HealthListRequest) -> Encoded:
        """Report the status of all known services."""
        serving = HealthCheckResponse(status=HealthCheckResponse.SERVING)
        entry = HealthListEntry(key="", value=serving)
        return HealthListResponse(statuses=[entry]).SerializeToString()

    def watch(self, _: Caller, outlet: ResponseOutlet) -> RequestStream:
        """Open a stream that reports the health of a service."""
        return _HealthWatch(outlet)


class _HealthWatch:
    """Sends a service's health status once, since the status never changes."""

    def __init__(self, outlet: ResponseOutlet) -> None:
        self._outlet: Final = outlet

    def on_request(self, request: HealthCheckRequest) -> Deferred[None] | None:
        kind = HealthCheckResponse
        status = kind.SERVICE_UNKNOWN if request.service else kind.SERVING
        self._outlet.send(kind(status=status).SerializeToString())
        return None

    def on_half_close(self) -> None: ...

    def resume(self) -> None: ...

    def stop(self) -> None: ...
