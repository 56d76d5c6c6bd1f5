"""
Sends the same v3 gRPC requests to etcd and kvd, and reports the differences.

Before each row, both stores are emptied and brought to the same revision, so responses
can be compared field by field. Only the Raft term may differ.
"""

import queue
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import attrs
import grpc

from kvd.store.protobuf import messages as pb
from tests.support.polling import WAIT_TIMEOUT_SECONDS

RESPONSE_SECONDS: Final = 10.0
QUIET_SECONDS: Final = 0.15
LARGEST: Final = -1  # no limit
_PATHS: Final = {
    method.request: path
    for path, method in pb.METHODS.items()
    if path.startswith("/etcdserverpb.")
    and not (method.client_streams or method.server_streams)
}


@attrs.frozen
class WatchSend:
    """A step that sends requests on a watch stream, opening the stream if necessary."""

    requests: tuple[Any, ...]
    call: str = "w"


@attrs.frozen
class ExpectResponses:
    """
    A step that expects a number of watch responses. 0 expects a moment of silence.
    """

    responses: int
    call: str = "w"


@attrs.frozen
class ExpectEventFor:
    """A step that waits for an event on a key, however the events are batched."""

    key: bytes
    call: str = "w"


Step = Any
"""A unary request, or one of the three watch steps above."""


@attrs.frozen
class Row:
    """
    One conformance case for the v3 API.

    :ivar steps: a function of the store's revision at the start of the row.
    :ivar deviation: why kvd deliberately differs from etcd here, or an empty string.
    """

    name: str
    steps: Callable[[int], Sequence[Step]]
    deviation: str = ""


class WatchStream:
    """A Watch stream, with a thread that collects its responses."""

    def __init__(self, channel: grpc.Channel) -> None:
        method = pb.METHODS["/etcdserverpb.Watch/Watch"]
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._responses: queue.SimpleQueue[Any] = queue.SimpleQueue()
        call = channel.stream_stream(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )
        self._call = call(iter(self._requests.get, None))
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        try:
            for response in self._call:
                self._responses.put(response)
        except grpc.RpcError as error:
            self._responses.put(error)

    def send(self, request: Any) -> None:
        self._requests.put(request)

    def next(self, seconds: float = RESPONSE_SECONDS) -> str:
        """Return the next response as text, or a note that none arrived."""
        try:
            response = self._responses.get(timeout=seconds)
        except queue.Empty:
            return "nothing"
        return format_response(response)

    def until(self, key: bytes) -> str:
        """
        Return all events up to one for ``key``, or up to a response without events.
        """
        events: list[str] = []
        while True:
            try:
                response = self._responses.get(timeout=RESPONSE_SECONDS)
            except queue.Empty:
                return "\n".join([*events, "nothing"])
            if isinstance(response, grpc.RpcError) or not response.events:
                return "\n".join([*events, format_response(response)])
            events += map(str, response.events)
            if any(event.kv.key == key for event in response.events):
                return "\n".join(events)

    def close(self) -> None:
        self._requests.put(None)
        self._call.cancel()


class V3Side:
    """One of the two servers under comparison."""

    def __init__(self, port: int) -> None:
        self.port = port
        options = [
            ("grpc.max_receive_message_length", LARGEST),
            ("grpc.max_send_message_length", LARGEST),
        ]
        self._channel = grpc.insecure_channel(f"127.0.0.1:{port}", options=options)
        self._methods = {
            request: self._channel.unary_unary(
                path,
                request_serializer=request.SerializeToString,
                response_deserializer=pb.METHODS[path].response.FromString,
            )
            for request, path in _PATHS.items()
        }
        self._watching: dict[str, WatchStream] = {}

    def fetch(self, request: Any) -> Any:
        """
        Send a unary request, and return the response.

        :raises grpc.RpcError: the call was rejected.
        """
        return self._methods[type(request)](request, timeout=WAIT_TIMEOUT_SECONDS)

    def step(self, step: Step) -> str:
        """Run a step, and return the server's response as text."""
        if isinstance(step, WatchSend):
            for request in step.requests:
                self._call(step.call).send(request)
            return ""
        if isinstance(step, ExpectResponses):
            call = self._call(step.call)
            if not step.responses:
                return call.next(QUIET_SECONDS)
            return "\n".join(call.next() for _ in range(step.responses))
        if isinstance(step, ExpectEventFor):
            return self._call(step.call).until(step.key)
        try:
            return format_response(self.fetch(step))
        except grpc.RpcError as error:
            return format_response(error)

    def _call(self, name: str) -> WatchStream:
        if name not in self._watching:
            self._watching[name] = WatchStream(self._channel)
        return self._watching[name]

    def pending_responses(self) -> list[str]:
        """Return the responses that are still pending on the watch streams."""
        return [call.next(QUIET_SECONDS) for call in self._watching.values()]

    def end_row(self) -> None:
        """Close the watch streams."""
        for call in self._watching.values():
            call.close()
        self._watching.clear()

    def close(self) -> None:
        self.end_row()
        self._channel.close()


def format_response(response: Any) -> str:
    """Format a response as text, omitting the fields that may differ."""
    if isinstance(response, grpc.RpcError):
        return f"refused: {response.code()} {response.details()}"
    if response.HasField("header"):
        response.header.raft_term = 0
    if isinstance(response, pb.HashKVResponse):
        response.hash_revision = 0  # added in etcd 3.6
    return f"{type(response).__name__}\n{response}"


EVERYTHING: Final = {"key": b"\0", "range_end": b"\0"}


class V3Pair:
    """The etcd server and the kvd server, in that order."""

    def __init__(self, ports: Iterable[int]) -> None:
        self.sides = [V3Side(port) for port in ports]

    def close(self) -> None:
        for side in self.sides:
            side.close()

    def begin(self) -> int:
        """
        Empty both stores, bring them to the same revision, and return that revision.

        Their history is compacted, so that it does not affect the hashes.
        """
        revisions = [
            side.fetch(pb.DeleteRangeRequest(**EVERYTHING)).header.revision
            for side in self.sides
        ]
        for side, revision in zip(self.sides, revisions, strict=True):
            for _ in range(max(revisions) - revision + 1):
                side.fetch(pb.PutRequest(key=b"filler"))
            now = side.fetch(pb.DeleteRangeRequest(key=b"filler")).header.revision
            side.fetch(pb.CompactionRequest(revision=now))
        return max(revisions) + 2

    def difference(self, steps: Iterable[Step], *, listens: bool = True) -> str:
        """
        Run steps on both servers, and return the first difference or an empty string.

        :param listens: True to also check that no further watch responses arrive.
        """
        try:
            for number, step in enumerate(steps, start=1):
                etcd, kvd = (side.step(step) for side in self.sides)
                if etcd != kvd:
                    return f"step {number}, {step}:\n--- etcd\n{etcd}\n--- kvd\n{kvd}"
            if not listens:
                return ""
            etcd, kvd = (side.pending_responses() for side in self.sides)
            return "" if etcd == kvd else f"left:\n--- etcd\n{etcd}\n--- kvd\n{kvd}"
        finally:
            for side in self.sides:
                side.end_row()
