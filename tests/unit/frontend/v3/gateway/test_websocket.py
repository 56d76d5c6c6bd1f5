"""The JSON gateway over WebSocket, with wsproto as the client."""

import itertools

import pytest
from twisted.internet.defer import Deferred
from wsproto import events
from wsproto.connection import CLIENT, Connection

from kvd.frontend.v3.gateway import streams as gateway_stream
from kvd.frontend.v3.gateway.json_body import LONG_BYTES
from kvd.net.http.calls import Call, CallRequest
from kvd.store.mvcc.rpc_errors import COMPACTED
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.grpc.calls import GrpcPort
from tests.unit.frontend.v3.gateway.websocket_helpers import HANDSHAKE, Socket

CREATE = '{"create_request":{"key":"YQ=="}}'
CREATED = pb.WatchResponse(created=True).SerializeToString()


@pytest.fixture
def port():
    return GrpcPort(cors=())


def test_websocket_handshake_follows_rfc_6455(port):
    socket = Socket(port)
    assert socket.status == 101
    assert "Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" in socket.head
    assert not {"Transfer-Encoding:", "Content-Length:"} & set(socket.head.split())


@pytest.mark.parametrize(
    "header", ["Connection", "Sec-WebSocket-Key", "Sec-WebSocket-Version"]
)
def test_incomplete_websocket_handshake_is_rejected(port, header):
    assert Socket(port, headers={header: ""}).status == 400


def test_websocket_watch_exchanges_messages_in_both_directions(port):
    early = Connection(CLIENT).send(events.TextMessage(CREATE))
    socket = Socket(port, early=early)
    (watch,) = port.watches
    watch.outlet.send(CREATED)
    assert socket.read() == [{"result": {"created": True}}]
    socket.send(events.BytesMessage(2 * CREATE.encode()), "", events.Ping(b"p"))
    socket.send(events.TextMessage(CREATE[:9], message_finished=False), CREATE[9:])
    assert len(watch.requests) == 4
    watch.outlet.end(COMPACTED)
    pong, error, code = socket.read()
    assert (pong.payload, error["error"]["grpc_code"], code) == (b"p", 11, 1000)
    assert socket.wire.end == "closed"
    assert port.admission.ledger.used_bytes == 0


@pytest.mark.source_only("patches compiled code")
def test_large_response_is_one_websocket_message(port, monkeypatch):
    monkeypatch.setattr(gateway_stream, "HTTP_CHUNK_BYTES", 1000)
    socket = Socket(port).send(CREATE)
    reason = "\N{SNOWMAN}" * 50_000
    response = pb.WatchResponse(cancel_reason=reason)
    port.watches[0].outlet.send(response.SerializeToString())
    assert socket.read() == [{"result": {"cancel_reason": reason}}]


def test_unary_call_over_websocket_responds_and_closes(port):
    assert Socket(port, "kv/range").send("{}", "{}").read() == [{"count": "5"}, 1000]
    assert len(port.requests) == 1


def test_server_stream_over_websocket_still_responds_to_pings(port):
    socket = Socket(port, "election/observe").send("{}", "{}", events.Ping(b"p"))
    assert socket.read() == [events.Pong(b"p")]
    assert len(port.watches[0].requests) == 1


@pytest.mark.parametrize("offer", ["Bearer, t.1", "Bearer,t.1"])
def test_websocket_subprotocol_carries_the_token(port, offer):
    socket = Socket(port, headers={"Sec-WebSocket-Protocol": offer}).send(CREATE)
    assert "Sec-WebSocket-Protocol: Bearer\r\n" in socket.head
    assert port.callers[0].metadata == {"authorization": b"t.1"}


@pytest.mark.parametrize(
    ("cors", "origin", "read_status", "write_status"),
    [
        ((), "http://kvd", 101, 101),
        ((), "http://other", 403, 403),
        ((), "null", 403, 403),
        (("*",), "http://other", 101, 403),
        (("http://other",), "http://other", 101, 101),
    ],
)
def test_cross_origin_websocket_is_accepted_only_if_cors_allows_its_origin(
    cors, origin, read_status, write_status
):
    port, headers = GrpcPort(cors=cors), {"Origin": origin}
    assert Socket(port, "watch", headers).status == read_status
    assert Socket(port, "kv/put", headers).status == write_status


@pytest.mark.parametrize("has_responded", [False, True])
@pytest.mark.parametrize(
    ("action", "code"),
    [
        (lambda socket: socket.send(events.CloseConnection(1001)), 1001),
        (lambda socket: socket.send("x" * (LONG_BYTES + 1)), 1009),
        (lambda socket: socket.send("{"), 1000),
        (lambda socket: socket.write(b"\x81\x00"), 1002),  # not masked
        (lambda socket: socket.write(b"GET /version HTTP/1.1\r\n\r\n"), 1002),
        (lambda socket: socket.port.site.drain(5), None),
    ],
)
def test_closing_a_websocket_stops_its_call(port, has_responded, action, code):
    socket = Socket(port).send(CREATE)
    if has_responded:
        port.watches[0].outlet.send(CREATED)
    action(socket)
    assert socket.read()[-1] in ({code} if code else {1000, 1001})
    assert socket.wire.end == "closed"
    assert port.watches[0].notified == ["stop"]
    assert port.admission.ledger.used_bytes == 0


def test_lost_websocket_cancels_its_pending_call(port):
    canceled = []
    port.put_result = Deferred(canceled.append)
    Socket(port, "kv/put").send("{}").client.lose()
    assert canceled
    assert port.admission.ledger.used_bytes == 0


def test_websocket_is_not_read_while_its_rpc_handler_is_busy(port):
    socket = Socket(port).send(CREATE)
    (watch,) = port.watches
    busy = watch.busy = Deferred()
    socket.send(CREATE).send(*[CREATE] * 1000)
    assert (len(watch.requests), socket.wire.reading) == (2, False)
    watch.busy = None
    busy.callback(None)
    port.settle()
    assert (len(watch.requests), socket.wire.reading) == (1002, True)


def test_websocket_client_that_does_not_read_gets_no_more_pongs(port):
    socket = Socket(port)
    socket.wire.capacity = 0
    socket.send(*[events.Ping(b"p")] * 100)
    assert len(socket.read()) == 1
    socket.wire.client_reads()
    assert len(socket.read()) == 99


def test_incomplete_websocket_message_counts_against_memory_budget_and_times_out(port):
    socket = Socket(port).send(events.TextMessage("x" * 9999, message_finished=False))
    assert port.admission.ledger.used_bytes == 9999
    port.clock.pump([1] * (port.site.settings.body_timeout // 1000 + 2))
    assert (socket.wire.end, port.admission.ledger.used_bytes) == ("aborted", 0)


def test_websocket_frame_processing_yields_when_the_time_slice_is_used_up(port):
    socket = Socket(port)
    ticks = itertools.count()
    port.cost_seconds = lambda: next(ticks) / 1000
    socket.client.send(socket.protocol.send(events.Ping(b"")) * 100)
    assert 0 < len(socket.wire.written) // 2 < 10
    assert len(socket.read()) == 100


def test_websocket_upgrade_without_a_dedicated_connection_returns_not_implemented(port):
    class Sink:
        def write_response(self, response, _cors):
            self.status = response.status

    sink = Sink()
    fields = [(name.encode(), value.encode()) for name, value in HANDSHAKE.items()]
    request = CallRequest(method=b"GET", target=b"/v3/watch", fields=fields)
    port.site.submit(Call(request, sink))
    port.settle()
    assert sink.status == 501


@pytest.mark.parametrize(
    ("origin", "agent", "status"),
    [
        ("https://kvd", "Mozilla/5.0", 101),
        ("http://kvd", "Mozilla/5.0", 403),
        ("http://kvd", "a library, not a page", 101),
        ("http://other", "a library, not a page", 403),
    ],
)
@pytest.mark.source_only("patches compiled code")
def test_plain_http_page_cannot_open_a_websocket_over_tls(
    origin, agent, status, monkeypatch
):
    port = GrpcPort(cors=())
    monkeypatch.setattr("kvd.net.http.channel.is_secure", lambda _transport: True)
    headers = {"Origin": origin, "User-Agent": agent}
    assert Socket(port, "watch", headers).status == status
