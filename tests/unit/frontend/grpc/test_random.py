"""Random client and service behavior causes no errors and leaks no state."""

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import ChunkedMessage
from kvd.net.http2 import frames
from kvd.net.http2.frames import END_HEADERS, END_STREAM, SETTING, frame, window_update
from kvd.store.mvcc.rpc_errors import COMPACTED, RequestRejected
from tests.support.admission import assert_nothing_is_charged, ticking_clock
from tests.support.sizes import random_runs
from tests.unit.frontend.grpc.calls import PUT, RANGE, WATCH, GrpcPort
from tests.unit.net.http2.wire import RawClient, headers

HEAD = [(":scheme", "http"), ("content-type", "application/grpc")]
HTTP = [("GET", "/v2/keys/a?wait=true"), ("GET", "/version"), ("PUT", "/v2/keys/a")]
FORM = ("content-type", "application/x-www-form-urlencoded")
MESSAGES = [
    b"",
    bytes(5),
    bytes(5) * 3,
    b"\0\0\0\0\3\x0a\1a",
    b"\0\0\0\0\3\x0a",
    b"\0\0\1\0\0" + bytes(9000),
    b"\0\xff\0\0\0",
    b"\1\0\0\0\0",
    b"value=1",
]


def head(method: str, path: str, *others: tuple[str, str]) -> list[tuple[str, str]]:
    return [(":method", method), (":path", path), HEAD[0], *others]


REQUESTS = st.one_of(
    st.sampled_from([PUT, PUT, RANGE, WATCH, "/a.B/C"]).flatmap(
        lambda path: st.sampled_from(
            [
                head("POST", path, HEAD[1]),
                head("POST", path, HEAD[1], ("grpc-timeout", "200m")),
            ]
        )
    ),
    st.sampled_from([head(method, path, FORM) for method, path in HTTP]),
)
STEPS = st.one_of(
    st.tuples(st.just("begin"), REQUESTS, st.sampled_from([0, 0, END_STREAM])),
    st.tuples(st.just("send"), st.sampled_from(MESSAGES), st.booleans()),
    st.tuples(st.just("send"), st.sampled_from(MESSAGES), st.booleans()),
    st.tuples(st.just("reset"), st.integers(0, 5)),
    st.tuples(st.just("window"), st.integers(0, 5), st.sampled_from([1, 70, 90_000])),
    st.tuples(st.just("setting"), st.sampled_from([0, 10, 65_535, 1 << 20])),
    st.tuples(st.just("respond"), st.booleans()),
    st.tuples(st.just("event"), st.sampled_from([1, 30_000, 90_000])),
    st.tuples(st.just("end"), st.booleans()),
    st.tuples(st.just("time"), st.sampled_from([0, 0, 0.05, 0.3, 2.0])),
    st.tuples(st.just("block"), st.booleans()),
    st.tuples(st.just("drain")),
)


class RandomScenario:
    """Plays random steps against a port with fake services."""

    def __init__(self, waits: bool, budget_bytes: int, is_busy: bool) -> None:
        self.waiting: list[Deferred] = []
        self.port = GrpcPort(body_timeout=1000, client_memory_bytes=budget_bytes)
        self.port._respond = self.respond
        self.waits = waits
        self.client = RawClient(self.port)
        self.next_id = 1
        if is_busy:
            self.port.cost_seconds = ticking_clock(4)

    def respond(self, _caller: object, _request: object, response: object) -> object:
        if not self.waits:
            return response
        self.waiting.append(Deferred(lambda _: None))
        return self.waiting[-1]

    def send(self, data: bytes) -> None:
        if self.client.end == "open":
            self.client.client.send(data)

    def play(self, step: tuple) -> None:
        getattr(self, f"do_{step[0]}")(*step[1:])

    def do_begin(self, fields: list, flags: int) -> None:
        self.send(headers(self.next_id, fields, flags=END_HEADERS | flags))
        self.next_id += 2

    def do_send(self, data: bytes, last: bool) -> None:
        if self.next_id > 1:
            self.send(frame(frames.DATA, last, self.next_id - 2, data))

    def do_reset(self, back: int) -> None:
        if self.next_id - 2 * back > 1:
            self.send(frames.rst_stream(self.next_id - 2 * back - 2, frames.CANCEL))

    def do_window(self, back: int, size: int) -> None:
        self.send(window_update(max(self.next_id - 2 * back - 2, 0), size))

    def do_setting(self, size: int) -> None:
        content = SETTING.pack(frames.INITIAL_WINDOW_SIZE, size)
        self.send(frame(frames.SETTINGS, 0, 0, content))

    def do_respond(self, succeeds: bool) -> None:
        waiting = [item for item in self.waiting if not item.called]
        if waiting and succeeds:
            chunks = ChunkedMessage(100_000, iter([b"x" * 10_000] * 10))
            waiting[0].callback(chunks if len(waiting) % 2 else b"x" * 70_000)
        elif waiting:
            waiting[0].errback(RequestRejected(COMPACTED))

    def do_event(self, size: int) -> None:
        for watch in self.port.watches[-2:]:
            watch.outlet.send(b"x" * size)

    def do_end(self, succeeds: bool) -> None:
        if self.port.watches:
            self.port.watches[-1].outlet.end(None if succeeds else COMPACTED)

    def do_time(self, seconds: float) -> None:
        self.port.clock.advance(seconds)

    def do_block(self, blocked: bool) -> None:
        producer = self.client.client.wire.producer
        if producer is not None and blocked:
            producer.pauseProducing()
        elif producer is not None:
            producer.resumeProducing()

    def do_drain(self) -> None:
        if not self.port.site.is_draining:
            self.port.site.drain(100)


@settings(max_examples=random_runs(100), deadline=None)
@given(
    st.lists(STEPS, max_size=30),
    st.booleans(),
    st.sampled_from([100_000, 1 << 28]),
    st.booleans(),
    st.booleans(),
)
def test_random_frame_sequences_leak_no_state(
    steps, waits, budget_bytes, is_busy, settles
):
    scenario = RandomScenario(waits, budget_bytes, is_busy)
    connection = scenario.client.client.protocol
    for step in steps:
        scenario.play(step)
    if settles:
        scenario.port.settle()
    scenario.client.client.lose()
    scenario.port.settle()
    site = scenario.port.site
    assert not site.connections
    assert not site.calls
    assert not site.deadlines
    assert all(item.called for item in scenario.waiting)
    for watch in scenario.port.watches:
        watch.outlet.send(b"unheard")
    layer = connection._layer
    assert (layer.stream_bytes, layer.streams, layer.bodies.incomplete) == (0, {}, {})
    assert_nothing_is_charged(site.admission)
    for counts in site.services.counts:
        assert counts.started == counts.succeeded + sum(counts.failed.values())
