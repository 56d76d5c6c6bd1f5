"""Calls of a few v3 methods, made for tests, by a client without sockets."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import Caller, ResponseOutlet, Rpc
from kvd.store.mvcc import messages as pb
from tests.client_port import Port
from tests.net.http2.client import Answer, Http2Client

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
WATCH = "/etcdserverpb.Watch/Watch"
OBSERVE = "/v3electionpb.Election/Observe"


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4) + message


class Watch:
    """The server's side of a call of Watch; notes what it is told."""

    def __init__(self, outlet: ResponseOutlet) -> None:
        self.outlet = outlet
        self.requests: list[Any] = []
        self.told: list[str] = []
        self.busy: Deferred | None = None  # given back for each request

    def received(self, request: Any) -> Deferred | None:
        self.requests.append(request)
        return self.busy

    def half_closed(self) -> None:
        self.told.append("half closed")

    def resume(self) -> None:
        self.told.append("resume")

    def stop(self) -> None:
        self.told.append("stop")


class GrpcPort(Port):
    """
    A port with four methods.

    :ivar put_answer: what Put gives back, or raises.
    """

    def __init__(self, **options: object) -> None:
        self.callers: list[Caller] = []
        self.requests: list[Any] = []
        self.put_answer: Any = pb.PutResponse().SerializeToString()
        self.range_answer: Any = pb.RangeResponse(count=5).SerializeToString()
        self.watches: list[Watch] = []
        self.opening: Any = None  # what a streaming call does first
        super().__init__(
            rpcs={
                PUT: Rpc(PUT, unary=self._put),
                RANGE: Rpc(RANGE, unary=self._range),
                WATCH: Rpc(WATCH, open_=self._watch),
                OBSERVE: Rpc(OBSERVE, open_=self._watch),
            },
            **options,
        )

    def _answer(self, caller: Caller, request: Any, answer: Any) -> Any:
        self.callers.append(caller)
        self.requests.append(request)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def _put(self, caller: Caller, request: pb.PutRequest) -> Any:
        return self._answer(caller, request, self.put_answer)

    def _range(self, caller: Caller, request: pb.RangeRequest) -> Any:
        return self._answer(caller, request, self.range_answer)

    def _watch(self, caller: Caller, outlet: ResponseOutlet) -> Watch:
        self.callers.append(caller)
        if self.opening is not None:
            self.opening(outlet)
        self.watches.append(Watch(outlet))
        return self.watches[-1]

    def client(self, **options: Any) -> GrpcClient:
        return GrpcClient(self, **options)


class GrpcClient(Http2Client):
    """A client that calls methods."""

    def open(self, path: str, *fields: tuple[str, str]) -> int:
        """Begin a call; returns its stream."""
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

    def call(self, path: str, request: Any, *fields: tuple[str, str]) -> Answer:
        """Make a unary call; the answer may be incomplete."""
        stream_id = self.open(path, *fields)
        data = request if isinstance(request, bytes) else request.SerializeToString()
        self.send(stream_id, framed(data), last=True)
        return self.answers[stream_id]


def refusal(answer: Answer) -> tuple[int, str]:
    """Status and text of a call that ended."""
    assert answer.ended
    said = answer.trailers or answer.head
    return int(said["grpc-status"]), said.get("grpc-message", "")


def messages(answer: Answer) -> list[bytes]:
    """The messages in a body."""
    body, found = answer.body, []
    while body:
        size = int.from_bytes(body[1:5])
        assert body[0] == 0
        assert len(body) >= 5 + size
        found.append(body[5 : 5 + size])
        body = body[5 + size :]
    return found
