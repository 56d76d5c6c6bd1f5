"""HTTP/1 clients that do not finish their requests or do not read their responses."""

import tracemalloc

import pytest

from kvd.config import Config
from kvd.net.admission.memory_ledger import STALL_SECONDS
from kvd.net.http.request_parser import HEAD_BYTES_MAX
from kvd.store.v2.commands import Command, Op, encode_command

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
MIB = 1 << 20
START = "value=".ljust(20_000, "x")  # enough of a body to request memory for the rest


def head(size: int) -> str:
    return f"PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n{FORM}Content-Length: {size}\r\n\r\n"


def store(port, value: str) -> None:
    """Store a value without a request."""
    body = encode_command(Command(Op.SET, "/a", value))
    port.v2.apply(index=1, time_ns=0, body=body)
    port.v2.publish()


GET = "GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n\r\n"


# -- Requests --------------------------------------------------------------------------


@pytest.mark.slow
def test_large_request_bodies_wait_for_free_memory_and_small_ones_do_not(
    make_port, read
):
    port, size = make_port(), 5 * MIB
    first = [port.connect().send(head(size) + START) for _ in range(3)]
    waiting = port.connect().send(head(size) + START)
    assert all(client.wire.reading for client in first)
    assert not waiting.wire.reading
    assert waiting.protocol not in port.site.deadlines
    small = port.connect().send(head(7) + "value=")
    assert small.wire.reading
    small.send("1")
    port.settle()
    assert read(small.output)[0].status == 201
    first[0].lose()
    port.settle()
    assert waiting.wire.reading
    waiting.send("x" * (size - len(START)))
    port.settle()
    assert read(waiting.output)[0].status == 200


def test_declared_length_of_a_body_reserves_no_memory(port):
    data = head(10 * MIB).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n")
    for _ in range(60):
        assert port.connect().send(data).output == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert port.admission.ledger.used_bytes == 0


@pytest.mark.slow
def test_stalled_request_bodies_delay_the_next_one_only_briefly(make_port, read):
    port, size = make_port(client_memory_bytes=200 * MIB), 10 * MIB
    slow = [port.connect().send(head(size) + START) for _ in range(2)]
    port.clock.pump([1] * 30)
    assert all(client.end == "open" for client in slow)
    honest = port.connect().send(head(size) + START)
    assert not honest.wire.reading
    port.clock.advance(1)
    assert all(client.end == "open" for client in slow)
    assert honest.wire.reading
    honest.send("x" * (size - len(START)))
    port.settle()
    assert read(honest.output)[0].status == 201


@pytest.mark.slow
def test_stalled_bodies_do_not_delay_the_body_of_another_client(make_port, read):
    port, size = make_port(client_memory_bytes=200 * MIB), 10 * MIB
    for _ in range(9):
        port.connect("slow").send(head(size) + START)
    honest = port.connect("honest").send(head(size) + START)
    assert honest.wire.reading
    honest.send("x" * (size - len(START)))
    port.settle()
    assert read(honest.output)[0].status == 201


def test_reading_large_incomplete_headers_pauses_until_memory_is_available(make_port):
    port = make_port(client_memory_bytes=250 * HEAD_BYTES_MAX)
    started = "GET /version HTTP/1.1\r\nX: " + "y" * 20_000
    clients = [port.connect().send(started) for _ in range(12)]
    assert [client.wire.reading for client in clients] == [True] * 11 + [False]
    clients[0].send("\r\nHost: k\r\n\r\n")
    port.settle()
    assert clients[0].output.startswith(b"HTTP/1.1 200")
    assert clients[-1].wire.reading


def test_unused_request_body_is_not_kept_in_memory(port, read):
    data = "GET /version HTTP/1.1\r\nHost: k\r\nContent-Length: 200000\r\n\r\n"
    client = port.connect().send(data)
    client.send("x" * 199_999)
    assert not client.protocol._parser._body.data
    client.send("x")
    assert read(client.output)[0].status == 200


# -- Responses -------------------------------------------------------------------------


def test_client_that_reads_nothing_is_aborted_after_body_timeout(make_port):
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
    assert port.admission.ledger.used_bytes == 0


def test_client_that_reads_slowly_is_not_aborted(make_port):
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
def test_a_watch_without_events_never_times_out(make_port, query):
    port = make_port(body_timeout=60_000)
    client = port.connect().send(GET.replace("/a", f"/a?{query}"))
    assert client.output
    port.clock.pump([60] * 60)
    assert client.end == "open"


def test_streaming_watch_with_a_stalled_client_is_aborted(make_port):
    port = make_port(body_timeout=60_000)
    client = port.connect().send(GET.replace("/a", "/a?wait=true&stream=true"))
    client.wire.capacity = 0
    store(port, "1")
    port.clock.pump([1] * 62)
    assert client.end == "aborted"
    client.lose()
    assert port.v2.stats.watchers == 0


@pytest.mark.parametrize(("is_overwritten", "aborted"), [(False, 0), (True, 2)])
def test_stalled_clients_are_aborted_only_if_their_distinct_values_exceed_the_budget(
    make_port, is_overwritten, aborted
):
    port = make_port(client_memory_bytes=3_300_000)
    clients = [port.connect() for _ in range(7)]
    for client in clients:
        if is_overwritten or client is clients[0]:
            store(port, "x" * 500_000)
        client.wire.capacity = 1000
        client.send(GET)
        port.settle()
    port.clock.pump([1] * int(2 * STALL_SECONDS))
    assert [client.end for client in clients].count("aborted") == aborted


@pytest.mark.parametrize(
    "target",
    ["/a", "/a?wait=true&waitIndex=1", "/a?wait=true", "/a?prevValue=x"],
    ids=["get", "watch of the past", "watch", "refused change"],
)
def test_stalled_clients_reading_the_same_large_value_share_one_copy_of_it(
    port, target
):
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
    assert sum(connection.is_blocked for connection in port.site.connections) == 30
    assert held < 12 * MIB  # one for each would be 120


def test_closing_connection_does_not_wait_forever_for_its_client_to_read(make_port):
    port = make_port(body_timeout=60_000)
    client = port.connect()
    client.send("GET /version HTTP/1.1\r\nHost: k\r\nConnection: close\r\n\r\n")
    assert client.end == "closed"
    port.clock.pump([1] * 62)
    assert client.end == "aborted"


def test_default_memory_budget_admits_several_requests_of_the_maximum_size(port):
    clients = [
        port.connect().send(head(Config().max_v2_request_bytes) + START)
        for _ in range(3)
    ]
    # One address gets one such grant at a time, until its transfer proves slow.
    port.clock.pump([1] * 4)
    port.settle()
    assert all(client.wire.reading for client in clients)
