"""v2 watches over HTTP: immediate headers, chunked events, and slow or lost clients."""

import gc
import io
import json
import weakref

import pytest

from kvd.frontend.v2.key_guard import EventScreen
from kvd.frontend.v2.key_json import event_json_chunks
from kvd.frontend.v2.watches import ChunkedEvent
from kvd.store.v2.commands import Command, Op, V2Identity, encode_command
from tests.support.admission import ticking_clock


def watch(query: str = "", path: str = "/a", version: str = "1.1") -> str:
    return f"GET /v2/keys{path}?wait=true&{query} HTTP/{version}\r\nHost: k\r\n\r\n"


def chunks(data: bytes) -> tuple[list[bytes], bool]:
    """Return the chunks of a chunked body, and whether the body has ended."""
    chunks, body = [], io.BytesIO(data)
    while size := body.readline():
        length = int(size, 16)
        if not length:
            assert body.read() == b"\r\n"
            return chunks, True
        chunks.append(body.read(length))
        assert body.read(2) == b"\r\n"
    return chunks, False


def values(data: bytes) -> list[str]:
    return [json.loads(chunk)["node"].get("value") for chunk in chunks(data)[0]]


def test_watch_sends_headers_immediately_with_its_start_index(port, read):
    port.request("PUT", "/v2/keys/b", "value=1")
    client = port.connect().send(watch())
    (response,) = read(client.output)
    assert response.status == 200
    assert response["X-Etcd-Index"] == "1"
    assert response["X-Raft-Term"] == "2"
    assert response["Transfer-Encoding"] == "chunked"
    assert response["Content-Length"] is None
    assert port.site.deadlines == {}


@pytest.mark.parametrize(
    ("index", "heartbeat", "waiting"),
    [(1, "true", None), (2, "true", "true"), (2, "false", None)],
)
def test_watch_with_heartbeats_says_when_the_history_has_no_event_for_it(
    port, read, index, heartbeat, waiting
):
    port.request("PUT", "/v2/keys/a", "value=1")
    request = watch(f"waitIndex={index}").removesuffix("\r\n")
    client = port.connect().send(f"{request}Kvd-Heartbeat: {heartbeat}\r\n\r\n")
    (response,) = read(client.output)
    assert response["Kvd-Waiting"] == waiting


def test_long_poll_ends_after_one_event_and_keeps_the_connection(port, read):
    client = port.connect().send(watch() + watch("waitIndex=2"))
    assert client.output
    port.request("PUT", "/v2/keys/a", "value=1")
    before, _, after = client.output.partition(b"0\r\n\r\n")
    parts, _ = chunks(before)
    assert parts == [
        (
            b'{"action":"set","node":{"key":"/a","value":"1","modifiedIndex":1,'
            b'"createdIndex":1}}\n'
        )
    ]
    assert after.startswith(b"HTTP/1.1 200 OK\r\n")
    port.request("PUT", "/v2/keys/a", "value=2")
    assert values(client.output) == ["2"]
    assert client.send("GET /version HTTP/1.1\r\nHost: k\r\n\r\n").output


def test_streaming_watch_stays_open_and_sends_one_chunk_per_event(port):
    client = port.connect().send(watch("stream=true&recursive=true", path="/"))
    assert client.output
    for value in ("1", "2"):
        port.request("PUT", f"/v2/keys/x/{value}", f"value={value}")
        assert values(client.output) == [value]
    port.request("DELETE", "/v2/keys/x/1")
    parts, ended = chunks(client.output)
    assert b'"action":"delete"' in parts[0]
    assert not ended


def test_event_in_the_history_is_returned_immediately(port, read):
    port.request("PUT", "/v2/keys/a", "value=1")
    port.request("PUT", "/v2/keys/a", "value=2")
    client = port.connect().send(watch("waitIndex=1"))
    (response,) = read(client.output)
    assert json.loads(response.body)["node"]["value"] == "1"
    assert response["X-Etcd-Index"] == "2"
    assert client.end == "open"
    assert port.site._keys._watches.watcher_count == 0


def body_of(data: bytes) -> bytes:
    return data.partition(b"\r\n\r\n")[2]


def test_stream_from_a_past_index_replays_the_history_and_continues(port):
    for value in ("seen", "1", "2"):
        port.request("PUT", "/v2/keys/a", f"value={value}")
        port.request("PUT", "/v2/keys/b", "value=other")
    client = port.connect().send(watch("stream=true&waitIndex=2"))
    port.request("PUT", "/v2/keys/a", "value=during")
    port.request("PUT", "/v2/keys/a", "value=after")
    assert values(body_of(client.output)) == ["1", "2", "during", "after"]
    client.lose()
    assert port.site._keys._watches.watcher_count == port.v2.stats.watchers == 0


def store(port, value: bytes) -> None:
    body = encode_command(Command(Op.SET, "/a", value))
    port.v2.apply(index=1, time_ns=0, body=body)


def test_stream_replays_more_history_than_its_backlog_holds(port):
    written = [f"{number}".ljust(1 << 20) for number in range(12)]
    for value in written:
        store(port, value.encode())
    client = port.connect()
    client.wire.capacity = 0
    client.send(watch("stream=true&waitIndex=1"))
    port.settle()
    client.wire.client_reads()
    port.settle()
    lines = b"".join(chunks(body_of(client.output))[0]).splitlines()
    assert [json.loads(line)["node"]["value"] for line in lines] == written


def test_stream_ends_if_the_history_is_evicted_while_it_is_replayed(port):
    store(port, b"first")
    client = port.connect()
    client.wire.capacity = 0
    client.send(watch("stream=true&waitIndex=1"))
    for _ in range(1001):
        store(port, b"later")
    client.wire.client_reads()
    port.settle()
    body = body_of(client.output)
    assert (values(body), chunks(body)[1]) == (["first"], True)
    assert port.site._keys._watches.watcher_count == 0


def test_stream_from_a_future_index_starts_at_that_index(port):
    client = port.connect().send(watch("stream=true&waitIndex=2"))
    assert client.output
    for value in ("1", "2", "3"):
        port.request("PUT", "/v2/keys/a", f"value={value}")
    assert values(client.output) == ["2", "3"]


def test_index_older_than_the_history_returns_error_code_401(port):
    for number in range(1005):
        body = encode_command(Command(Op.SET, "/a", str(number)))
        port.v2.apply(index=1, time_ns=0, body=body)
        port.v2.publish()
    response = port.request("GET", "/v2/keys/a?wait=true&waitIndex=2")
    assert response.status == 400
    error = json.loads(response.body)
    assert error["errorCode"] == 401
    assert error["cause"] == "the requested history has been cleared [6/2]"
    assert error["index"] == 1005
    assert port.site._keys._watches.watcher_count == 0


def test_http_1_0_watch_is_not_chunked(port):
    client = port.connect().send(watch("stream=true", version="1.0"))
    head = client.output
    assert head.startswith(b"HTTP/1.0 200 OK\r\n")
    assert b"chunked" not in head
    port.request("PUT", "/v2/keys/a", "value=1")
    assert client.output.startswith(b'{"action":"set"')
    one = port.connect().send(watch(version="1.0"))
    assert one.output
    port.request("PUT", "/v2/keys/a", "value=2")
    assert json.loads(one.output)["node"]["value"] == "2"
    assert one.end == "closed"


def test_disconnect_removes_the_watcher(port):
    for query in ("", "stream=true"):
        client = port.connect().send(watch(query))
        assert port.v2.stats.watchers == 1
        client.lose()
        assert port.v2.stats.watchers == 0
        assert port.site._keys._watches.watcher_count == 0
        port.request("PUT", "/v2/keys/a", "value=1")


def test_half_close_ends_the_watch(port):
    client = port.connect().send(watch())
    client.protocol.readConnectionLost()
    assert client.output.endswith(b"\r\n\r\n0\r\n\r\n")
    assert client.end == "closed"
    assert port.v2.stats.watchers == 0
    late = port.connect()
    late.protocol.pauseProducing()
    late.send(watch())
    late.protocol.readConnectionLost()
    late.protocol.resumeProducing()
    assert late.output.endswith(b"\r\n\r\n0\r\n\r\n")
    assert late.end == "closed"


def test_request_pipelined_behind_a_watch_waits_until_the_watch_completes(port, read):
    client = port.connect().send(watch() + "GET /version HTTP/1.1\r\nHost: k\r\n\r\n")
    assert len(read(client.output)) == 1
    port.request("PUT", "/v2/keys/a", "value=1")
    assert b"etcdserver" in client.output


@pytest.mark.source_only("patches compiled code")
def test_slow_watcher_is_closed_without_blocking_others(monkeypatch, make_port):
    monkeypatch.setattr("kvd.frontend.v2.watches.BACKLOG_EVENTS_MAX", 5)
    port = make_port()
    slow = port.connect().send(watch("stream=true"))
    quick = port.connect().send(watch("stream=true"))
    head, quick_head = slow.output, quick.output
    assert head == quick_head
    slow.wire.capacity = 0
    for number in range(20):
        port.request("PUT", "/v2/keys/a", f"value={number}")
    assert values(quick.output) == [str(number) for number in range(20)]
    # The first event filled the transport, five waited, the seventh was too many.
    assert slow.end == "open"
    parts, ended = chunks(slow.output)
    assert ended
    assert len(parts) == 1
    assert port.v2.stats.watchers == 1
    slow.wire.client_reads()
    assert slow.output == b""


@pytest.mark.source_only("patches compiled code")
def test_slow_watcher_buffers_all_events_if_the_backlog_limit_is_lifted(
    monkeypatch,
    make_port,
):
    """
    A mutation test: with no limit, all events are kept for a client that never reads.
    """
    monkeypatch.setattr("kvd.frontend.v2.watches.BACKLOG_EVENTS_MAX", 10**9)
    port = make_port()
    slow = port.connect().send(watch("stream=true"))
    slow.wire.capacity = 0
    for number in range(20):
        port.request("PUT", "/v2/keys/a", f"value={number}")
    assert len(slow.protocol._stream._backlog) == 19
    assert port.v2.stats.watchers == 1


@pytest.mark.source_only("patches compiled code")
def test_slow_client_receives_all_buffered_events_if_within_the_backlog_limit(
    monkeypatch,
    make_port,
):
    monkeypatch.setattr("kvd.frontend.v2.watches.BACKLOG_EVENTS_MAX", 5)
    port = make_port()
    client = port.connect().send(watch("stream=true"))
    assert client.output
    client.wire.capacity = 0
    for number in range(6):
        port.request("PUT", "/v2/keys/a", f"value={number}")
    assert values(client.output) == ["0"]
    client.wire.client_reads()
    assert values(client.output) == ["1", "2", "3", "4", "5"]
    port.request("PUT", "/v2/keys/a", "value=6")
    assert values(client.output) == ["6"]


@pytest.mark.source_only("patches compiled code")
def test_buffered_watch_events_are_sent_in_batches_as_the_client_reads(
    monkeypatch, make_port
):
    monkeypatch.setattr("kvd.frontend.v2.watches.BACKLOG_EVENTS_MAX", 5)
    port = make_port()
    client = port.connect().send(watch("stream=true"))
    assert client.output
    client.wire.capacity = 0
    long = "x" * 12_000
    for number in range(5):
        port.request("PUT", "/v2/keys/a", f"value={number}{long}")
    for expected in ("012", "34"):
        client.wire.capacity = 0
        client.protocol.resumeProducing()
        assert "".join(value[0] for value in values(client.output)) == expected


@pytest.mark.parametrize("size", [10, 1000, 4000])
def test_reading_client_receives_all_events_of_a_write_burst(port, size):
    client = port.connect().send(watch("stream=true"))
    assert client.output
    for number in range(500):
        command = Command(Op.SET, "/a", f"{number:0{size}}")
        port.v2.apply(index=1, time_ns=0, body=encode_command(command))
    port.v2.publish()
    port.settle()
    found, ended = event_values(client.output)
    assert list(map(int, found)) == list(range(500))
    assert not ended


def test_burst_of_watch_events_queues_a_single_send_task(port):
    client = port.connect().send(watch("stream=true"))
    port.cost_seconds = ticking_clock()
    for number in range(500):
        command = Command(Op.SET, "/a", f"{number:04000}")
        port.v2.apply(index=1, time_ns=0, body=encode_command(command))
    port.v2.publish()
    ((flow,),) = [principal.flows for principal in port.admission.principals]
    assert len(flow.tasks) == 1
    assert len(port.site.scheduler.background.tasks) == 1, "clears the event cache"
    port.settle()
    assert client.end == "open"


def test_response_ends_when_the_store_drops_the_watcher(port):
    client = port.connect().send(watch("stream=true"))
    assert client.output
    client.protocol._stream.publish(None)
    assert client.output == b"0\r\n\r\n"
    assert client.send("GET /version HTTP/1.1\r\nHost: k\r\n\r\n").output
    slow = port.connect().send(watch("stream=true"))
    slow.protocol.pauseProducing()
    stream = slow.protocol._stream
    stream.publish(None)
    assert slow.output
    slow.protocol.resumeProducing()
    assert slow.output == b"0\r\n\r\n"


def test_watches_beyond_the_maximum_watcher_count_are_rejected(make_port):
    port = make_port(watchers_max=2)
    clients = [port.connect().send(watch()) for _ in range(2)]
    response = port.request("GET", "/v2/keys/a?wait=true")
    assert response.status == 500
    error = json.loads(response.body)
    assert error["errorCode"] == 300
    assert error["cause"] == "etcdserver: too many watchers, watchers-max=2"
    clients[0].lose()
    assert port.connect().send(watch()).output.startswith(b"HTTP/1.1 200")


@pytest.mark.slow
def test_10k_watchers_hold_no_buffers_and_are_released(make_port):
    """
    This checks only the frontend. The benchmarks measure the whole process's memory.
    """
    port = make_port(connections_max=20_000)
    clients = [port.connect().send(watch(path=f"/{n % 100}")) for n in range(10_000)]
    assert port.v2.stats.watchers == 10_000
    one = clients[0].protocol
    assert not one._buffer._joined
    assert one._parser.unparsed_bytes == 0
    assert one._stream._backlog is None
    for client in clients[::2]:
        client.lose()
    for number in range(1, 100, 2):
        port.request("PUT", f"/v2/keys/{number}", "value=1")
    assert port.v2.stats.watchers == 0
    assert port.site._keys._watches.watcher_count == 0
    assert len(port.site.connections) == 5_000 + 50
    assert not port.site.deadlines
    notified = [client for client in clients if b'"value":"1"' in client.output]
    assert len(notified) == 5_000


# -- Events that are too large for one reactor iteration -------------------------------

LONG = "\x01<é" * 200_000


def set_in_store(port, value: str, key: str = "/a") -> None:
    """Write directly to the store, to avoid rendering a large response to the write."""
    port.v2.apply(index=1, time_ns=0, body=encode_command(Command(Op.SET, key, value)))
    port.v2.publish()


def count_chunked_events() -> int:
    """Count the chunked events that are in memory."""
    return sum(type(item) is ChunkedEvent for item in gc.get_objects())


def event_values(data: bytes) -> tuple[list[str], bool]:
    """Return the values of the events in a chunked body, and whether it has ended."""
    parts, ended = chunks(data)
    lines = b"".join(parts).splitlines(keepends=True)
    assert all(line.endswith(b"}}\n") for line in lines)
    return [json.loads(line)["node"]["value"] for line in lines], ended


@pytest.mark.source_only("patches compiled code")
def test_large_event_is_rendered_lazily_and_once_for_all_watchers(port, monkeypatch):
    rendered = []

    def counted(event, *, now_ns):
        rendered.append(event)
        return event_json_chunks(event, now_ns=now_ns)

    monkeypatch.setattr("kvd.frontend.v2.watches.event_json_chunks", counted)
    polls = [port.connect().send(watch()) for _ in range(3)]
    streams = [port.connect().send(watch("stream=true")) for _ in range(3)]
    heads = [client.output for client in polls + streams]
    assert all(heads)
    set_in_store(port, LONG)
    assert [client.output for client in polls + streams] == [b""] * 6
    port.settle()
    assert len(rendered) == 1
    for client in polls:
        assert event_values(client.output) == ([LONG], True)
        assert client.send("GET /version HTTP/1.1\r\nHost: k\r\n\r\n").output
    for client in streams:
        assert event_values(client.output) == ([LONG], False)
    set_in_store(port, "short")
    port.settle()
    assert [event_values(client.output) for client in streams] == [
        (["short"], False)
    ] * 3


def test_large_event_is_freed_once_all_watchers_have_received_it(port):
    client = port.connect().send(watch("stream=true"))
    set_in_store(port, LONG)
    assert count_chunked_events() == 1
    port.settle()
    assert client.output
    assert count_chunked_events() == 0


def test_events_after_a_large_one_keep_their_order(port):
    client = port.connect().send(watch("stream=true"))
    assert client.output
    for value in ("1", LONG, "2", LONG, "3"):
        set_in_store(port, value)
    port.settle()
    assert event_values(client.output) == (["1", LONG, "2", LONG, "3"], False)


def test_large_event_from_the_history_is_sent_incrementally(port):
    set_in_store(port, LONG)
    client = port.connect().send(watch("waitIndex=1"))
    assert client.output.endswith(b"\r\n\r\n")
    port.settle()
    assert event_values(client.output) == ([LONG], True)


@pytest.mark.source_only("patches compiled code")
def test_the_backlog_of_a_slow_client_is_bounded_in_bytes(port, monkeypatch):
    monkeypatch.setattr(
        "kvd.frontend.v2.watches.BACKLOG_BYTES_MAX", 5 * len(LONG.encode())
    )
    slow = port.connect().send(watch("stream=true"))
    assert slow.output
    slow.protocol.pauseProducing()
    for _ in range(3):  # all but the first include the previous value
        set_in_store(port, LONG[:-10])
    assert port.v2.stats.watchers == 1
    set_in_store(port, LONG[:-10])
    assert port.v2.stats.watchers == 0
    assert slow.output == b"0\r\n\r\n"


@pytest.mark.parametrize("how", ["too slow", "stopping", "says no more"])
@pytest.mark.source_only("patches compiled code")
def test_response_never_ends_in_the_middle_of_an_event(monkeypatch, make_port, how):
    monkeypatch.setattr("kvd.frontend.v2.watches.BACKLOG_EVENTS_MAX", 1)
    port = make_port()
    client = port.connect().send(watch("stream=true"))
    assert client.output
    client.wire.capacity = 100_000
    set_in_store(port, LONG)
    port.settle()
    if how == "too slow":
        set_in_store(port, "1")
        set_in_store(port, "2")
    elif how == "stopping":
        port.site.drain(5.0)
    else:
        client.protocol.readConnectionLost()
    assert port.v2.stats.watchers == 0
    assert client.end == "open"
    client.wire.client_reads()
    port.settle()
    assert event_values(client.output) == ([LONG], True)
    assert client.end == ("closed" if how == "says no more" else "open")
    assert port.site.watches.watcher_count == 0


def test_disconnect_during_a_large_event_removes_the_watcher(port):
    client = port.connect().send(watch("stream=true"))
    set_in_store(port, LONG)
    client.wire.capacity = 100_000
    client.lose()
    port.settle()
    assert port.v2.stats.watchers == 0
    assert port.site.watches.watcher_count == 0


@pytest.mark.source_only("patches compiled code")
def test_render_error_in_a_large_event_aborts_only_its_connection(
    port, monkeypatch, logged_failures
):
    def broken(*_: object, **__: object):
        yield b"x"
        raise RuntimeError("a bug")

    client = port.connect().send(watch())
    other = port.connect().send(watch(path="/b"))
    assert other.output
    with monkeypatch.context() as patched:
        patched.setattr("kvd.frontend.v2.watches.event_json_chunks", broken)
        set_in_store(port, LONG)
        set_in_store(port, "1", "/b")
    port.settle()
    assert client.end == "aborted"
    assert event_values(other.output) == (["1"], True)
    assert len(logged_failures) == 1
    logged_failures.clear()


@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE", "HEAD"])
def test_only_get_requests_can_watch(port, method):
    assert port.request(method, "/v2/keys/a?wait=true").status == 400
    assert port.v2.stats.watchers == 0


@pytest.mark.parametrize("query", ["", "stream=true"])
@pytest.mark.source_only("patches compiled code")
def test_error_while_delivering_an_event_aborts_only_that_connection(
    port, monkeypatch, logged_failures, query
):
    """
    The exception must not propagate into the member, which is publishing the event.
    """
    client = port.connect().send(watch(query) + watch())
    other = port.connect().send(watch())
    assert client.output
    assert other.output

    def broken(*_: object, **__: object) -> None:
        raise RuntimeError("a bug")

    monkeypatch.setattr(port.site, "route", broken)
    if query:
        monkeypatch.setattr(type(client.protocol), "send", broken)
    port.node.propose("v2", encode_command(Command(Op.SET, "/a", "1")))
    port.settle()
    assert client.end == "aborted"
    assert values(other.output) == ["1"]
    assert other.end == "open"
    client.lose()
    assert port.v2.stats.watchers == 0
    assert port.site._keys._watches.watcher_count == 0
    assert len(logged_failures) == 1
    logged_failures.clear()


class UnblockedOutlet:
    """A fake outlet that never blocks."""

    is_blocked = False

    def __init__(self) -> None:
        self.fragments: list[bytes] = []
        self.ended = False

    def send(self, chunk: bytes) -> None:
        self.fragments.append(chunk)

    def end(self, last: bytes = b"") -> None:
        self.fragments.append(last)
        self.ended = True

    def abort(self) -> None:
        raise AssertionError("nothing goes wrong here")


@pytest.mark.parametrize("events", [1, 5, 6])
@pytest.mark.source_only("patches compiled code")
def test_events_that_occur_before_the_response_headers_are_sent_are_not_lost(
    monkeypatch, make_port, events
):
    monkeypatch.setattr("kvd.frontend.v2.watches.BACKLOG_EVENTS_MAX", 5)
    port = make_port()
    opened = port.site._keys._watches.open(
        stream=True,
        since=0,
        headers=lambda index: b"",
        has_heartbeats=False,
        screen=EventScreen(port.site._keys._access, V2Identity(), "/a", False),
    )
    for number in range(events):
        port.request("PUT", "/v2/keys/a", f"value={number}")
    outlet = UnblockedOutlet()
    stream = opened.begin(outlet)
    assert outlet.ended == (events > 5)
    if not outlet.ended:
        assert len(outlet.fragments) == events
        stream.stop()
        stream.stop()
    stream.finish()
    assert port.v2.stats.watchers == 0
    assert port.site._keys._watches.watcher_count == 0


@pytest.mark.source_only("passes a value of the wrong type")
def test_chunk_of_a_large_event_is_freed_once_every_watcher_has_sent_it():
    class Chunk(bytearray):
        """Unlike bytes, this can be weakly referenced."""

    event = ChunkedEvent((Chunk(b"%d" % number) for number in range(3)), ("key", 3))
    fast, slow = event.iter_chunks(), event.iter_chunks()
    del event
    first = weakref.ref(next(fast))
    assert list(fast) == [b"1", b"2"]
    assert next(slow) is first()
    assert next(slow) == b"1"
    assert first() is None
