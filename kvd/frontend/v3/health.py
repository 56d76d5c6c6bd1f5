"""The standard health service of gRPC."""

from __future__ import annotations

from typing import Final

from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import Caller, Encoded, RequestStream, ResponseOutlet
from kvd.store.mvcc.messages import HealthCheckRequest, HealthCheckResponse
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status

_UNKNOWN: Final = Rejection(Status.NOT_FOUND, "unknown service")


class Health:
    """
    Answers the calls of the Health service.

    The only service that it knows is the member as a whole, without a name: it serves as
    long as it answers. Whether it has a leader ``/readyz`` tells.
    """

    def check(self, _: Caller, request: HealthCheckRequest) -> Encoded:
        """Tell that the member serves."""
        if request.service:
            raise RequestRejected(_UNKNOWN)
        status = HealthCheckResponse.SERVING
        return HealthCheckResponse(status=status).SerializeToString()

    def watch(self, _: Caller, outlet: ResponseOutlet) -> RequestStream:
        """Open a call that tells the health of a service."""
        return _HealthWatch(outlet)


class _HealthWatch:
    """Tells a client the health of a service, which does not change until the end."""

    def __init__(self, outlet: ResponseOutlet) -> None:
        self._outlet: Final = outlet

    def received(self, request: HealthCheckRequest) -> Deferred[None] | None:
        kind = HealthCheckResponse
        status = kind.SERVICE_UNKNOWN if request.service else kind.SERVING
        self._outlet.send(kind(status=status).SerializeToString())
        return None

    def half_closed(self) -> None: ...

    def resume(self) -> None: ...

    def stop(self) -> None: ...
