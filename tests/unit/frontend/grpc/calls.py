"""A gRPC port with a few fake v3 methods, and an in-memory client for it."""

from typing import Any

from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import Caller, ResponseOutlet, Rpc
from kvd.store.protobuf import messages as pb
from tests.support.client_port import Port
from tests.unit.net.http2.client import Http2Client, StreamResponse

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
WATCH = "/etcdserverpb.Watch/Watch"
OBSERVE = "/v3electionpb.Election/Observe"


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4) + message


class FakeWatchStream:
    """
    A fake request stream for a Watch call, which records everything that it receives.
    """

    def __init__(self, outlet: ResponseOutlet) -> None:
        self.outlet = outlet
        self.requests: list[Any] = []
        self.notified: list[str] = []
        self.busy: Deferred | None = None  # returned for each request

    def on_request(self, request: Any) -> Deferred | None:
        self.requests.append(request)
        return self.busy

    def on_half_close(self) -> None:
        self.notified.append("half closed")

    def resume(self) -> None:
        self.notified.append("resume")

    def stop(self) -> None:
        self.notified.append("stop")


class GrpcPort(Port):
    """
    A client port with four fake methods.

    :ivar put_result: the value that Put returns, or the exception that it raises.
    """

    def __init__(self, **options: object) -> None:
        self.callers: list[Caller] = []
        self.requests: list[Any] = []
        self.put_result: Any = pb.PutResponse().SerializeToString()
        self.range_result: Any = pb.RangeResponse(count=5).SerializeToString()
        self.watches: list[FakeWatchStream] = []
        self.opening: Any = None  # called when a stream opens
        super().__init__(
            rpcs={
                PUT: Rpc(PUT, unary=self._put),
                RANGE: Rpc(RANGE, unary=self._range),
                WATCH: Rpc(WATCH, open_=self._watch),
                OBSERVE: Rpc(OBSERVE, open_=self._watch),
            },
            **options,
        )

    def _respond(self, caller: Caller, request: Any, response: Any) -> Any:
        self.callers.append(caller)
        self.requests.append(request)
        if isinstance(response, Exception):
            raise response
        return response

    def _put(self, caller: Caller, request: pb.PutRequest) -> Any:
        return self._respond(caller, request, self.put_result)

    def _range(self, caller: Caller, request: pb.RangeRequest) -> Any:
        return self._respond(caller, request, self.range_result)

    def _watch(self, caller: Caller, outlet: ResponseOutlet) -> FakeWatchStream:
        self.callers.append(caller)
        if self.opening is not None:
            self.opening(outlet)
        self.watches.append(FakeWatchStream(outlet))
        return self.watches[-1]

    def client(self, **options: Any) -> GrpcClient:
        return GrpcClient(self, **options)


class GrpcClient(Http2Client):
    """An in-memory gRPC client."""

    def open(self, path: str, *fields: tuple[str, str]) -> int:
        """Start a call, and return its stream ID."""
        return self.begin(
            [
                (":method", "POST"),
                (":scheme", "http"),
                (":path", path),
                (":authority", "kvd"),
                ("content-type", "application/grpc"),
                ("te", "trailers"),
                *fields,
            ]
        )

    def call(self, path: str, request: Any, *fields: tuple[str, str]) -> StreamResponse:
        """Make a unary call, and return its response, which may still be incomplete."""
        stream_id = self.open(path, *fields)
        data = request if isinstance(request, bytes) else request.SerializeToString()
        self.send(stream_id, framed(data), last=True)
        return self.responses[stream_id]


def grpc_status(response: StreamResponse) -> tuple[int, str]:
    """Return the gRPC status and message of a finished call."""
    assert response.ended
    output = response.trailers or response.head
    return int(output["grpc-status"]), output.get("grpc-message", "")


def messages(response: StreamResponse) -> list[bytes]:
    """Split a response body into its gRPC messages."""
    body, found = response.body, []
    while body:
        size = int.from_bytes(body[1:5])
        assert body[0] == 0
        assert len(body) >= 5 + size
        found.append(body[5 : 5 + size])
        body = body[5 + size :]
    return found
