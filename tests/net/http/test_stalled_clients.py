"""Clients that do not finish what they send, or do not take what they are sent."""

from __future__ import annotations

import tracemalloc

import pytest

from kvd.net.http import admission, stalled_clients
from kvd.store.v2.commands import Command, Op, encode_command

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
MIB = 1 << 20


def head(size: int) -> str:
    return f"PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n{FORM}Content-Length: {size}\r\n\r\n"


def store(port, value: str) -> None:
    """Without a request."""
    body = encode_command(Command(Op.SET, "/a", value))
    port.v2.apply(index=1, time_ns=0, body=body)
    port.v2.publish()


GET = "GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n\r\n"


# -- what arrives ----------------------------------------------------------------------


def test_large_bodies_wait_unread_and_small_ones_do_not(port, read):
    size = 8 * MIB
    first = [port.connect(host).send(head(size) + "value=") for host in "abc"]
    waiting = port.connect().send(head(size) + "value=")
    assert all(client.wire.reading for client in first)
    assert not waiting.wire.reading
    assert waiting not in port.site.deadlines
    small = port.connect().send(head(7) + "value=")
    assert small.wire.reading
    small.send("1")
    port.settle()
    assert read(small.output)[0].status == 201
    first[0].lose()
    port.settle()
    assert waiting.wire.reading
    waiting.send("x" * (size - 6))
    port.settle()
    assert read(waiting.output)[0].status == 200


def test_a_client_that_waits_to_go_on_is_told_when_there_is_room(port):
    first = port.connect("a").send(head(10 * MIB))
    other = port.connect("b").send(head(10 * MIB))
    data = head(10 * MIB).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n")
    waiting = port.connect().send(data)
    assert waiting.output == b""
    first.lose()
    port.settle()
    assert waiting.output == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert other.end == "open"


def test_a_body_that_lacks_a_byte_is_refused_once_others_wait(port, read):
    size = 10 * MIB
    slow = [port.connect(host).send(head(size) + "value=") for host in "ab"]
    port.clock.pump([1] * 30)
    assert all(client.end == "open" for client in slow)
    honest = port.connect("c").send(head(size) + "value=")
    assert not honest.wire.reading
    port.clock.pump([1] * 2)
    assert all(client.output.startswith(b"HTTP/1.1 408 ") for client in slow)
    assert honest.wire.reading
    honest.send("x" * (size - 6))
    port.settle()
    assert read(honest.output)[0].status == 201


def test_a_long_head_that_does_not_end_needs_room_too(port):
    begun = "GET /version HTTP/1.1\r\nX: " + "y" * 20_000
    clients = [port.connect(f"{host}").send(begun) for host in range(32)]
    assert [client.wire.reading for client in clients] == [True] * 31 + [False]
    clients[0].send("\r\nHost: k\r\n\r\n")
    assert clients[0].output.startswith(b"HTTP/1.1 200")
    port.settle()
    assert clients[-1].wire.reading


def test_an_unneeded_body_is_not_kept(port, read):
    data = "GET /version HTTP/1.1\r\nHost: k\r\nContent-Length: 200000\r\n\r\n"
    client = port.connect().send(data)
    client.send("x" * 199_999)
    assert not client.protocol._parser._body.data
    client.send("x")
    assert read(client.output)[0].status == 200


# -- what is not taken -----------------------------------------------------------------


def test_a_client_that_takes_nothing_is_cut_off_in_the_end(make_port):
    port = make_port(body_timeout=60_000)
    store(port, "x" * 200_000)
    client = port.connect()
    client.wire.capacity = 1000
    client.send(GET)
    port.settle()
    port.clock.pump([1] * 58)
    assert client.end == "open"
    port.clock.pump([1] * 4)
    assert client.end == "aborted"
    client.lose()
    assert not port.site.stalled_clients


def test_a_client_that_takes_a_little_now_and_then_is_not_cut_off(make_port):
    port = make_port(body_timeout=60_000)
    store(port, "x" * 900_000)
    client = port.connect()
    client.wire.capacity = 1000
    client.send(GET)
    port.settle()
    for _ in range(5):
        port.clock.pump([1] * 50)
        assert client.end == "open"
        client.wire.capacity = 1000
        client.protocol.resumeProducing()
        port.settle()


@pytest.mark.parametrize("query", ["wait=true", "wait=true&stream=true"])
def test_a_watch_without_events_may_last_for_ever(make_port, query):
    port = make_port(body_timeout=60_000)
    client = port.connect().send(GET.replace("/a", f"/a?{query}"))
    assert client.output
    port.clock.pump([60] * 60)
    assert client.end == "open"


def test_a_stream_whose_reader_is_stalled_is_cut_off(make_port):
    port = make_port(body_timeout=60_000)
    client = port.connect().send(GET.replace("/a", "/a?wait=true&stream=true"))
    client.wire.capacity = 0
    store(port, "1")
    port.clock.pump([1] * 62)
    assert client.end == "aborted"
    client.lose()
    assert port.v2.stats.watchers == 0


def test_with_too_much_untaken_the_longest_stalled_are_cut_off_soon(port, monkeypatch):
    monkeypatch.setattr(stalled_clients, "BYTES_MAX", 1_500_000)
    store(port, "x" * 500_000)
    clients = []
    for _ in range(4):
        client = port.connect()
        client.wire.capacity = 1000
        client.send(GET)
        port.settle()
        port.clock.advance(0.5)
        clients.append(client)
    port.clock.pump([1] * 2)
    assert [client.end for client in clients] == ["open"] * 4
    port.clock.pump([1] * 8)
    assert [client.end for client in clients] == ["aborted"] * 2 + ["open"] * 2


@pytest.mark.parametrize(
    "target",
    ["/a", "/a?wait=true&waitIndex=1", "/a?wait=true", "/a?prevValue=x"],
    ids=["get", "watch of the past", "watch", "refused change"],
)
def test_stalled_clients_of_one_long_value_share_its_memory(port, target):
    method = "DELETE" if "prev" in target else "GET"
    data = GET.replace("GET", method).replace("/a", target)
    value = "\x01" * (4 * MIB)
    store(port, value)
    tracemalloc.start()
    try:
        for _ in range(30):
            client = port.connect()
            client.wire.capacity = 0
            client.send(data)
            port.settle()
        if target == "/a?wait=true":
            store(port, value)
            port.settle()
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(port.site.stalled_clients) == 30
    assert held < 12 * MIB  # one for each would be 120


def test_a_connection_that_closes_does_not_wait_for_its_client_for_ever(make_port):
    port = make_port(body_timeout=60_000)
    client = port.connect()
    client.send("GET /version HTTP/1.1\r\nHost: k\r\nConnection: close\r\n\r\n")
    assert client.end == "closed"
    port.clock.pump([1] * 62)
    assert client.end == "aborted"


def test_the_limits_leave_room_for_a_request_of_any_usual_size():
    assert admission.BYTES_MAX >= 3 * 10 * MIB
