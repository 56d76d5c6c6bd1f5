"""
A real single-member cluster on a simulated reactor and disk, and clients for it.

The gRPC client is written by hand, because h2 is too slow for thousands of calls.
"""

import gzip
import json
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import attrs
from hpack import Decoder
from twisted.internet.defer import Deferred

from kvd.net.http2 import frames
from kvd.net.http2.frames import END_HEADERS, END_STREAM, FRAME_BYTES_MAX, WINDOW_BYTES
from kvd.net.http2.request_bodies import STREAM_WINDOW_BYTES
from kvd.raft.messages import Configuration
from kvd.store.mvcc.accounts import V3Identity
from kvd.store.protobuf import messages as pb
from tests.support import clock_steps
from tests.support.client_port import Client, parse_responses
from tests.unit.frontend.grpc.calls import framed
from tests.unit.net.http2.wire import block
from tests.unit.server.harness import CONFIG, MemberHarness

KIB, MIB = 1 << 10, 1 << 20
EVERYTHING = {"key": b"\0", "range_end": b"\0"}
_PATHS = {path.rpartition("/")[2]: path for path in pb.METHODS if "health" not in path}
_ITERATIONS_MAX = 100_000


class Member:
    """
    A running member. Time passes only in :meth:`wait`.

    :ivar clients: the gRPC clients, which send and receive in each iteration.
    """

    def __init__(self, **options):
        self.harness = MemberHarness(attrs.evolve(CONFIG, **options))
        self.service = self.harness.start()
        self.harness.run()
        self.clock = self.harness.reactor
        self.components = components = self.service._components
        self.site, self.v3 = components.site, components.v3
        self.admission = components.admission
        self.ledger = self.admission.ledger
        self.clients: list[GrpcConnection] = []
        self.peak_bytes = 0

    def iterate(self) -> bool:
        """Run one reactor iteration, and return whether anything happened."""
        due = clock_steps.due_calls(self.clock)
        were_active = [client.exchange() for client in self.clients]
        clock_steps.run_calls(self.clock, due)
        self.peak_bytes = max(self.peak_bytes, self.ledger.used_bytes)
        return bool(due) or any(were_active)

    def settle(self, until: Callable[[], object] = lambda: False) -> int:
        """Iterate until a condition holds or nothing happens; return the count."""
        for count in range(_ITERATIONS_MAX):
            if until() or not self.iterate():
                return count
        raise AssertionError("the member never becomes idle")

    def wait(self, seconds: float) -> None:
        for _ in range(int(seconds * 10)):
            self.clock.rightNow += 0.1
            self.settle()

    @contextmanager
    def queuing_reads(self) -> Iterator[None]:
        """
        Make the reads that arrive in this block wait for Raft, as in a larger cluster.

        The member counts a second voter meanwhile, so the reactor must not run.
        """
        raft = self.components.node.driver.raft
        alone = raft.configuration
        raft.configuration = Configuration(alone.voters | {1})
        try:
            yield
        finally:
            raft.configuration = alone

    def connect(self, address: str, **options) -> GrpcConnection:
        self.clients.append(GrpcConnection(self, address, **options))
        self.settle()
        return self.clients[-1]

    def call(self, method: str, request: pb.Message) -> pb.Message:
        """Make a successful call on a connection of its own."""
        client = self.connect("setup")
        call = client.start(method, request)
        self.settle()
        client.lose()
        assert call.status == 0, call.fields
        return call.response

    def fill(self, count: int, value: bytes = b"") -> None:
        """Store keys of the form ``k00042``."""
        for start in range(0, count, 128):
            keys = [b"k%05d" % n for n in range(start, min(start + 128, count))]
            puts = [pb.PutRequest(key=key, value=value) for key in keys]
            operations = [pb.RequestOp(request_put=put) for put in puts]
            self.call("Txn", pb.TxnRequest(success=operations))

    def enable_auth(self) -> str:
        """Enable v3 authentication, and return a token of the root user."""
        options = pb.UserAddOptions(no_password=True)
        self.call("UserAdd", pb.AuthUserAddRequest(name="root", options=options))
        self.call(
            "UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")
        )
        self.call("AuthEnable", pb.AuthEnableRequest())
        root = V3Identity("root", self.v3.accounts.revision)
        token = Deferred.fromCoroutine(self.components.v3_api.tokens.issue(root))
        self.settle()
        return token.result

    def post(self, address: str, path: str, document: object) -> Client:
        """Send a gateway request over HTTP/1, without running the reactor."""
        body = _to_json(document)
        head = f"POST /v3/{path} HTTP/1.1\r\nHost: k\r\nContent-Length: {len(body)}"
        return Client(self, address).send(f"{head}\r\n\r\n{body}")

    def hoard(self, address: str, size: int):
        """Charge memory that cannot be shed to an address; return the reservation."""
        flow = self.admission.track_connection(address)
        flow.close()
        memory = self.ledger.reserve(flow, None)
        memory.resize(size)
        return memory

    def shed_everything(self) -> None:
        """Act as if the budget were zero for a moment."""
        self.ledger.budget_bytes, budget_bytes = 0, self.ledger.budget_bytes
        self.ledger._shed()
        self.ledger.budget_bytes = budget_bytes


def _to_json(document: object) -> str:
    return json.dumps(document, default=lambda data: b64encode(data).decode())


def response_of(client: Client):
    """Return the only response that an HTTP/1 client has received."""
    (response,) = parse_responses(client.output)
    return response


@attrs.define(eq=False)
class GrpcCall:
    """
    :ivar is_reading: whether the client replenishes the stream's window.
    :ivar rst_stream: the error code of the server's RST_STREAM frame, if it sent one.
    """

    id: int
    method: pb.Method | None
    unsent: memoryview
    is_last: bool
    is_reading: bool
    window: int = STREAM_WINDOW_BYTES
    fields: dict[str, str] = attrs.Factory(dict)
    data: bytearray = attrs.Factory(bytearray)
    size: int = 0
    reset: int | None = None

    @property
    def status(self) -> int | None:
        status = self.fields.get("grpc-status")
        return None if status is None else int(status)

    @property
    def response(self) -> pb.Message:
        """The first response message."""
        end = 5 + int.from_bytes(self.data[1:5])
        return self.method.response.FromString(bytes(self.data[5:end]))


class GrpcConnection:
    """
    A gRPC client that obeys flow control, and sends its calls' frames round-robin.

    :param window: the initial flow-control window for responses.
    :param keeps_data: False to count response data instead of keeping it.
    """

    def __init__(
        self, member, address, *, token="", window=WINDOW_BYTES, keeps_data=True
    ):
        self.member = member
        self.client = Client(member, address)
        self.calls: dict[int, GrpcCall] = {}
        self._sending: dict[GrpcCall, None] = {}
        self._token = token
        self._keeps_data = keeps_data
        self._window = WINDOW_BYTES
        self._stream_window = STREAM_WINDOW_BYTES
        self._decoder = Decoder()
        self._blocks: dict[str, bytes] = {}
        self._output = bytearray(frames.PREFACE)
        self._output += frames.settings({frames.INITIAL_WINDOW_SIZE: window})
        self._output += frames.window_update(0, 16 * MIB)

    def start(
        self, method, *requests, is_reading=True, withheld=0, is_gzipped=False
    ) -> GrpcCall:
        """
        Start a call. A streaming one stays open.

        :param requests: messages, or their encodings.
        :param withheld: the number of bytes at the end that are never sent.
        """
        path = _PATHS[method]
        if path not in self._blocks:
            fields = [(":method", "POST"), (":scheme", "http"), (":path", path)]
            fields.append(("content-type", "application/grpc"))
            fields.append(("grpc-encoding", "gzip"))
            token = [("token", self._token)] if self._token else []
            self._blocks[path] = block(fields + token)
        data = b"".join(
            framed(item if isinstance(item, bytes) else item.SerializeToString())
            for item in requests
        )
        if is_gzipped:
            data = b"\1" + framed(gzip.compress(data[5:], 1))[1:]
        call = GrpcCall(
            id=2 * len(self.calls) + 1,
            method=pb.METHODS[path],
            unsent=memoryview(data)[: len(data) - withheld],
            is_last=not (withheld or pb.METHODS[path].client_streams),
            is_reading=is_reading,
            window=self._stream_window,
        )
        self.calls[call.id], self._sending[call] = call, None
        self._send(frames.HEADERS, END_HEADERS, call.id, self._blocks[path])
        return call

    def post(self, path: str, document: object) -> GrpcCall:
        """Start a gateway request. Its response body arrives in ``data``."""
        body = memoryview(_to_json(document).encode())
        call = GrpcCall(2 * len(self.calls) + 1, None, body, True, True)
        self.calls[call.id], self._sending[call] = call, None
        fields = [(":method", "POST"), (":scheme", "http"), (":path", f"/v3/{path}")]
        self._send(frames.HEADERS, END_HEADERS, call.id, block(fields))
        return call

    def grant(self, call: GrpcCall, size: int) -> None:
        self._output += frames.window_update(call.id, size)

    def cancel(self, call: GrpcCall) -> None:
        self._sending.pop(call, None)
        self._output += frames.rst_stream(call.id, frames.CANCEL)

    def lose(self) -> None:
        self.member.clients.remove(self)
        self.client.lose()

    def exchange(self) -> bool:
        """Process the server's output, send one read's worth, and report activity."""
        received = self.client.output
        self._receive(received)
        if self.client.end != "open" or not self.client.wire.reading:
            return bool(received)
        if len(self._output) < 256 * KIB:
            self._send_data()
        data = bytes(self._output[: 256 * KIB])
        del self._output[: len(data)]
        if data:
            self.member.admission.after_reading.read(lambda: self.client.send(data))
        return bool(received or data)

    def _send(self, kind, flags, stream_id, content) -> None:
        self._output += frames.frame_header(kind, flags, stream_id, len(content))
        self._output += content

    def _send_data(self) -> None:
        for call in list(self._sending):
            size = min(len(call.unsent), call.window, self._window, FRAME_BYTES_MAX)
            if len(self._output) >= 256 * KIB or not self._window:
                return
            del self._sending[call]  # A window update puts it back.
            if size > 0:
                content, call.unsent = call.unsent[:size], call.unsent[size:]
                flags = END_STREAM if call.is_last and not call.unsent else 0
                self._send(frames.DATA, flags, call.id, content)
                call.window -= size
                self._window -= size
                if call.unsent:
                    self._sending[call] = None

    def _resize_windows(self, settings: dict[int, int]) -> None:
        window = settings.get(frames.INITIAL_WINDOW_SIZE, self._stream_window)
        for call in self.calls.values():
            call.window += window - self._stream_window
            if call.unsent and call.reset is None:
                self._sending[call] = None
        self._stream_window = window

    def _receive(self, data: bytes) -> None:
        at = 0
        while at < len(data):
            size = int.from_bytes(data[at : at + 3])
            kind, stream_id = data[at + 3], int.from_bytes(data[at + 5 : at + 9])
            at += 9 + size
            content, call = data[at - size : at], self.calls.get(stream_id)
            if kind == frames.WINDOW_UPDATE and call is None:
                self._window += int.from_bytes(content)
            elif kind == frames.WINDOW_UPDATE:
                call.window += int.from_bytes(content)
                self._sending[call] = None
            elif kind == frames.SETTINGS:
                self._resize_windows(dict(frames.SETTING.iter_unpack(content)))
            elif kind == frames.HEADERS:
                call.fields.update(self._decoder.decode(content))
            elif kind == frames.RST_STREAM:
                call.reset = int.from_bytes(content)
                self._sending.pop(call, None)
            elif kind == frames.DATA and size:
                call.size += size
                if self._keeps_data:
                    call.data += content
                self._output += frames.window_update(0, size)
                if call.is_reading:
                    self.grant(call, size)
