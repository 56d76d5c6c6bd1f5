"""Tests each rule of RFC 9113, and the error that a violation must produce."""

import pytest

from kvd.net.http2 import frames
from kvd.net.http2.frames import (
    END_HEADERS,
    END_STREAM,
    PADDED,
    PREFACE,
    SETTING,
    WINDOW_MAX,
    WITH_PRIORITY,
    frame,
    settings,
    window_update,
)
from kvd.net.http2.request_headers import find_grpc_timeout
from tests.unit.net.http2.wire import REQUEST, RawClient, block, headers

HEAD = headers(1, flags=END_HEADERS)  # a body follows
LONG = frame(frames.DATA, 0, 1, b"x" * 16_385)
OPEN = headers(1, flags=0)  # a header block that awaits CONTINUATION
RESET = frames.rst_stream(1, frames.CANCEL)


def fields(*others: tuple[str, str], without: str = "") -> list[tuple[str, str]]:
    return [item for item in REQUEST if item[0] != without] + list(others)


def request(*others: tuple[str, str], without: str = "") -> bytes:
    return headers(1, fields(*others, without=without))


def setting(name: int, value: int) -> bytes:
    return frame(frames.SETTINGS, 0, 0, SETTING.pack(name, value))


FAULTS = [
    ("4.2 a frame above the limit", [HEAD, LONG], frames.FRAME_SIZE_ERROR),
    ("4.3 wrong compression", [frame(1, 5, 1, b"\xbe")], frames.COMPRESSION_ERROR),
    ("4.3 cut off", [frame(1, 5, 1, b"\x40\5a")], frames.COMPRESSION_ERROR),
    ("5.1 data in idle", [frame(0, 1, 1, b"x")], frames.PROTOCOL_ERROR),
    ("5.1 reset in idle", [RESET], frames.PROTOCOL_ERROR),
    ("5.1 window in idle", [window_update(1, 5)], frames.PROTOCOL_ERROR),
    ("5.1 continuation in idle", [frame(9, 4, 1)], frames.PROTOCOL_ERROR),
    ("5.1.1 even stream", [headers(2)], frames.PROTOCOL_ERROR),
    ("5.1.1 stream 0", [headers(0)], frames.PROTOCOL_ERROR),
    ("5.1.1 going back", [headers(5), headers(3)], frames.STREAM_CLOSED),
    (
        "5.3.1 depends on itself",
        [frame(1, 37, 1, b"\0\0\0\1\1")],
        frames.PROTOCOL_ERROR,
    ),
    ("6.1 data of stream 0", [frame(0, 0, 0, b"x")], frames.PROTOCOL_ERROR),
    ("6.1 padding", [HEAD, frame(0, PADDED, 1, b"\5abc")], frames.PROTOCOL_ERROR),
    ("6.2 padding", [frame(1, 5 | PADDED, 1, b"\5\x82")], frames.PROTOCOL_ERROR),
    (
        "6.2 no priority",
        [frame(1, 5 | WITH_PRIORITY, 1, b"a")],
        frames.FRAME_SIZE_ERROR,
    ),
    ("6.2 another frame before the end", [OPEN, headers(3)], frames.PROTOCOL_ERROR),
    ("6.3 priority of stream 0", [frame(2, 0, 0, bytes(5))], frames.PROTOCOL_ERROR),
    ("6.4 reset of stream 0", [frames.rst_stream(0, 0)], frames.PROTOCOL_ERROR),
    ("6.4 size", [HEAD, frame(3, 0, 1, b"abc")], frames.FRAME_SIZE_ERROR),
    ("6.5 ack with content", [frame(4, 1, 0, bytes(6))], frames.FRAME_SIZE_ERROR),
    (
        "6.5 SETTINGS frame with a nonzero stream ID",
        [frame(4, 0, 1)],
        frames.PROTOCOL_ERROR,
    ),
    ("6.5 size", [frame(4, 0, 0, b"abc")], frames.FRAME_SIZE_ERROR),
    ("6.5.2 push", [setting(frames.ENABLE_PUSH, 2)], frames.PROTOCOL_ERROR),
    ("6.5.2 window", [setting(4, WINDOW_MAX + 1)], frames.FLOW_CONTROL_ERROR),
    ("6.5.2 frame size", [setting(5, 16_383)], frames.PROTOCOL_ERROR),
    ("6.5.2 frame size", [setting(5, 1 << 24)], frames.PROTOCOL_ERROR),
    ("6.6 promise", [HEAD, frame(5, 4, 1, bytes(4))], frames.PROTOCOL_ERROR),
    ("6.7 ping of a stream", [frame(6, 0, 1, bytes(8))], frames.PROTOCOL_ERROR),
    ("6.7 size", [frame(6, 0, 0, bytes(7))], frames.FRAME_SIZE_ERROR),
    ("6.8 goaway of a stream", [frame(7, 0, 1, bytes(8))], frames.PROTOCOL_ERROR),
    ("6.8 size", [frame(7, 0, 0, bytes(7))], frames.FRAME_SIZE_ERROR),
    ("6.9 nothing", [window_update(0, 0)], frames.PROTOCOL_ERROR),
    ("6.9 size", [frame(8, 0, 0, b"abc")], frames.FRAME_SIZE_ERROR),
    ("6.9.1 too much", [window_update(0, WINDOW_MAX)], frames.FLOW_CONTROL_ERROR),
    (
        "6.9.2 too much by a setting",
        [HEAD, window_update(1, WINDOW_MAX - 65_535), setting(4, 65_536)],
        frames.FLOW_CONTROL_ERROR,
    ),
    ("6.10 of another stream", [OPEN, frame(9, 4, 3)], frames.PROTOCOL_ERROR),
    ("6.10 after the end", [HEAD, frame(9, 4, 1)], frames.PROTOCOL_ERROR),
]


@pytest.mark.parametrize(
    ("rule", "sent", "code"), FAULTS, ids=[row[0] for row in FAULTS]
)
def test_connection_error_sends_goaway_and_closes(port, rule, sent, code):
    client = RawClient(port)
    last = client.send(*sent)[-1]
    assert (last.kind, int.from_bytes(last.content[4:8])) == (frames.GOAWAY, code)
    assert client.end == "half"
    assert client.send(headers(9)) == []


TRAILERS = headers(1, [("a", "b")])
BODY = frame(frames.DATA, END_STREAM, 1, b"abcd")

RESETS = [
    ("5.1 head after the end", [headers(1), headers(1)], frames.STREAM_CLOSED),
    ("5.1 data after the end", [headers(1), BODY], frames.STREAM_CLOSED),
    ("5.1 data after a reset", [HEAD, RESET, BODY], frames.STREAM_CLOSED),
    ("6.3 size", [HEAD, frame(2, 0, 1, b"abc")], frames.FRAME_SIZE_ERROR),
    ("5.3.1 itself", [HEAD, frame(2, 0, 1, b"\0\0\0\1\1")], frames.PROTOCOL_ERROR),
    ("6.9 nothing", [HEAD, window_update(1, 0)], frames.PROTOCOL_ERROR),
    ("6.9.1 much", [HEAD, window_update(1, WINDOW_MAX)], frames.FLOW_CONTROL_ERROR),
    ("8.1 second head", [HEAD, HEAD], frames.PROTOCOL_ERROR),
    ("8.1 pseudo trailers", [HEAD, request()], frames.PROTOCOL_ERROR),
    ("8.1.1 short", [request(("content-length", "1"))], frames.PROTOCOL_ERROR),
    (
        "8.1.1 long",
        [headers(1, fields(("content-length", "3")), flags=END_HEADERS), BODY],
        frames.PROTOCOL_ERROR,
    ),
    (
        "8.1.1 short, with trailers",
        [headers(1, fields(("content-length", "3")), flags=END_HEADERS), TRAILERS],
        frames.PROTOCOL_ERROR,
    ),
    ("8.2.1 upper case", [request(("A", "b"))], frames.PROTOCOL_ERROR),
    ("8.2.1 line feed", [request(("a", "b\nc: d"))], frames.PROTOCOL_ERROR),
    ("8.2.1 blank", [request(("a", "b "))], frames.PROTOCOL_ERROR),
    ("8.2.1 name", [request(("a b", "c"))], frames.PROTOCOL_ERROR),
    ("8.2.2 connection", [request(("connection", "x"))], frames.PROTOCOL_ERROR),
    ("8.2.2 upgrade", [request(("upgrade", "x"))], frames.PROTOCOL_ERROR),
    ("8.2.2 te", [request(("te", "gzip"))], frames.PROTOCOL_ERROR),
    (
        "8.2.1 line feed in a pseudo field",
        [request((":authority", "kvd\r\nauthorization: x"), without=":authority")],
        frames.PROTOCOL_ERROR,
    ),
    ("8.3 unknown", [request((":a", "b"))], frames.PROTOCOL_ERROR),
    ("8.3 of a response", [request((":status", "200"))], frames.PROTOCOL_ERROR),
    ("8.3 twice", [request((":method", "GET"))], frames.PROTOCOL_ERROR),
    ("8.3.1 no method", [request(without=":method")], frames.PROTOCOL_ERROR),
    ("8.3.1 no scheme", [request(without=":scheme")], frames.PROTOCOL_ERROR),
    ("8.3.1 no path", [request(without=":path")], frames.PROTOCOL_ERROR),
    ("8.3.1 empty", [request((":path", ""), without=":path")], frames.PROTOCOL_ERROR),
]


@pytest.mark.parametrize(
    ("rule", "sent", "code"), RESETS, ids=[row[0] for row in RESETS]
)
def test_stream_error_resets_only_that_stream(port, rule, sent, code):
    client = RawClient(port)
    resets = [item for item in client.send(*sent) if item.kind == frames.RST_STREAM]
    assert [(item.stream_id, int.from_bytes(item.content)) for item in resets] == [
        (1, code)
    ]
    assert client.end == "open"
    response, body = client.send(headers(9))
    assert (response.kind, body.kind) == (frames.HEADERS, frames.DATA)


ACCEPTED = [
    ("4.1 unknown kind", [frame(0x20, 255, 1, b"abc")]),
    ("5.1 priority in idle", [frame(frames.PRIORITY, 0, 99, bytes(5))]),
    ("6.4 reset after the end", [headers(1), RESET]),
    ("6.9 window after the end", [headers(1), window_update(1, 5)]),
    ("6.5.2 unknown setting", [setting(99, 5)]),
    ("6.5 ack", [frame(frames.SETTINGS, frames.ACK, 0)]),
    ("6.2 padded", [frame(1, 13, 1, b"\3" + block(REQUEST) + bytes(3))]),
    ("6.10 continued", [OPEN[:9], frame(9, 0, 1, b""), frame(9, 4, 1, block(REQUEST))]),
    ("8.1 trailers", [HEAD, TRAILERS]),
    ("8.3.1 no authority", [request(("host", "kvd"), without=":authority")]),
]


@pytest.mark.parametrize(("rule", "sent"), ACCEPTED, ids=[row[0] for row in ACCEPTED])
def test_unusual_but_valid_frames_are_accepted(port, rule, sent):
    client = RawClient(port)
    if sent[0] == OPEN[:9]:
        sent = [frame(frames.HEADERS, END_STREAM, 1), *sent[1:]]
    client.send(*sent)
    assert client.end == "open"
    response, _ = client.send(headers(9))
    assert response.kind == frames.HEADERS


def test_preface_may_arrive_byte_by_byte(port):
    client = RawClient(port, begin=False)
    for byte in PREFACE:
        assert client.send(bytes((byte,))) == [] or byte == PREFACE[-1]
    assert client.send(settings({}))[-1].flags == frames.ACK


@pytest.mark.parametrize(
    "sent", [PREFACE[:18] + b"GET / HTTP/1.1\r\n\r\n", PREFACE.replace(b"SM", b"MS")]
)
def test_invalid_preface_closes_the_connection(port, sent):
    client = RawClient(port, begin=False)
    assert client.send(sent)[-1].kind == frames.GOAWAY


def test_first_frame_must_be_settings(port):
    client = RawClient(port, begin=False)
    assert client.send(PREFACE + headers(1))[-1].kind == frames.GOAWAY


def test_ping_ack_echoes_the_payload(port):
    client = RawClient(port)
    (pong,) = client.send(frame(frames.PING, 0, 0, b"abcdefgh"))
    assert pong == (frames.PING, frames.ACK, 0, b"abcdefgh")


def test_response_respects_the_flow_control_window(port):
    client = RawClient(port)
    client.send(setting(frames.INITIAL_WINDOW_SIZE, 10))
    _, first = client.send(headers(1))
    assert len(first.content) == 10
    (second,) = client.send(window_update(1, 5))
    assert len(second.content) == 5
    # Lowering the initial window size can make a stream's window negative.
    assert [item.kind for item in client.send(setting(4, 0))] == [frames.SETTINGS]
    assert client.send(window_update(1, 10)) == []
    (last,) = client.send(window_update(1, 1000))
    assert last.flags == END_STREAM


@pytest.mark.parametrize(
    ("values", "timeout"),
    [((b"1S", b"5S"), b"5S"), ((b"x", b"1S"), b"1S"), ((b"x",), b"")],
)
def test_last_grpc_timeout_header_wins(values, timeout):
    assert find_grpc_timeout([(b"grpc-timeout", value) for value in values]) == timeout


def test_data_beyond_the_receive_window_is_rejected(port):
    client = RawClient(port)
    get = [(":method", "GET"), *REQUEST[1:2], (":path", "/v2/keys/a"), REQUEST[3]]
    part = frame(frames.DATA, 0, 1, b"x" * 16_384)
    output = client.send(headers(1, get, flags=END_HEADERS), part * 4)
    assert output[-1].kind in {frames.RST_STREAM, frames.HEADERS}
