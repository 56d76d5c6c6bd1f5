"""No answer keeps a turn of the reactor long, whatever it is made of."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Callable
from typing import Self

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock

from kvd.net.http.slices import (
    SLICE_BYTES,
    TURN_BYTES,
    TURN_SECONDS,
    SliceQueue,
    run_in_slices,
)
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.machine import V2
from tests.reactor_timing import ITERATION_MAX_MS, IterationRunner, longest_iteration_ms

VALUE_BYTES = (10 << 20) - 4096
FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
HOSTILE = {
    "control characters": "".join(map(chr, range(0x20))),
    "bytes that are no text": "\udcff",
    "markup": "<\\&",
    "line separators": "\u2028",
    "text": "a",
}


class Counted:
    """Takes the place of what was written: to gather it would take longer."""

    def __init__(self) -> None:
        self.size = 0

    def __iadd__(self, data: bytes) -> Self:
        self.size += len(data)
        return self


@pytest.fixture(autouse=True)
def _no_collections():
    """Switch the garbage collector off: its pauses are not measured here."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def hostile_value(kind: str) -> str:
    """As long as one may be, and with a character that makes all others wide."""
    text = HOSTILE[kind]
    return text * (VALUE_BYTES // len(text.encode("utf-8", "surrogateescape"))) + "😀"


def set_(v2: V2, key: str, value: str) -> None:
    """Without a request, whose turns are not those of an answer."""
    v2.apply(index=1, time_ns=0, body=encode_command(Command(Op.SET, key, value)))
    v2.publish()


def turns(
    port, request: str, size_min: int, before: Callable[[], object] = int
) -> Callable[[IterationRunner], None]:
    """
    One request on a connection of its own, turn by turn, until it is answered.

    :param before: is not measured.
    """

    def play(turn: IterationRunner) -> None:
        before()
        client = port.connect()
        client.wire.written = written = Counted()
        turn(lambda: client.send(request))
        turn(port.member.turn)
        while port.is_due:
            turn(port.next_turn)
        assert written.size >= size_min
        client.lose()

    return play


def request(method: str, target: str, form: str = "") -> str:
    return (
        f"{method} /v2/keys{target} HTTP/1.1\r\nHost: k\r\n{FORM}"
        f"Content-Length: {len(form)}\r\n\r\n{form}"
    )


@pytest.mark.parametrize("kind", HOSTILE)
def test_a_long_value_is_shown_in_short_turns(port, kind):
    set_(port.v2, "/a", hostile_value(kind))
    play = turns(port, request("GET", "/a"), VALUE_BYTES // 4)
    assert longest_iteration_ms(play) < ITERATION_MAX_MS


@pytest.mark.parametrize("kind", HOSTILE)
def test_what_was_there_before_is_shown_in_short_turns(port, kind):
    value = hostile_value(kind)
    play = turns(
        port,
        request("PUT", "/a", "value=1"),
        VALUE_BYTES // 4,
        before=lambda: set_(port.v2, "/a", value),
    )
    assert longest_iteration_ms(play) < ITERATION_MAX_MS


@pytest.fixture(scope="module")
def forest() -> V2:
    """Many keys in one directory, as many hidden ones, and one key of many names."""
    v2 = V2()
    for number in range(60_000):
        set_(v2, f"/many/{number}", "1")
        set_(v2, f"/hidden/_{number}", "1")
    set_(v2, "/deep" + "/names-of-15-byte" * 2000, "1")
    return v2


@pytest.mark.parametrize(
    ("target", "size_min"),
    [
        ("/many", 4 << 20),
        ("/many?sorted=true", 4 << 20),
        ("/?recursive=true", 30 << 20),
        ("/hidden", 100),
        ("/hidden?sorted=true", 100),
    ],
)
def test_a_large_tree_is_shown_in_short_turns(make_port, forest, target, size_min):
    port = make_port(v2=forest)
    play = turns(port, request("GET", target), size_min)
    assert longest_iteration_ms(play) < ITERATION_MAX_MS


@pytest.mark.parametrize("length", [100, 60_000, 500_000, VALUE_BYTES])
def test_an_event_is_told_to_1000_watchers_in_short_turns(make_port, length):
    event = encode_command(Command(Op.SET, "/a", "x" * length))

    def play(turn: IterationRunner) -> None:
        port = make_port()
        written = Counted()
        for number in range(1000):
            client = port.connect()
            client.send(
                request("GET", f"/a?wait=true&stream={number % 2 == 0}".lower())
            )
            client.wire.written = written
        port.v2.apply(index=1, time_ns=0, body=event)
        left = [True]
        while left.pop():
            turn(lambda: left.append(port.v2.publish()))
        while port.is_due:
            turn(port.next_turn)
        assert written.size > 1000 * length

    assert longest_iteration_ms(play) < ITERATION_MAX_MS


def test_work_that_is_left_off_keeps_nothing_alive():
    """Without the garbage collector, which hardly ever looks at old objects."""

    def steps(_held: Counted):
        yield
        done.cancel()
        yield

    clock = Clock()
    held = Counted()
    is_there = weakref.ref(held)
    done = run_in_slices(SliceQueue(clock), steps(held))
    done.addErrback(lambda failure: failure.trap(CancelledError))
    del held
    assert is_there()
    clock.advance(0)
    assert not is_there()


class Turns(Clock):
    """Keeps the next turn until it is asked for."""

    def __init__(self) -> None:
        super().__init__()
        self.next: list[Callable[[], None]] = []

    def callLater(self, delay, callable, *args, **kw):
        self.next.append(callable)


def test_slices_that_take_long_leave_the_turn_to_others():
    clock, done = Turns(), []
    slices = SliceQueue(clock)

    def work() -> None:
        clock.rightNow += 0.6 * TURN_SECONDS
        done.append(clock.rightNow)

    for _ in range(5):
        slices.later(work)
    for count in (2, 4, 5):
        clock.next.pop()()
        assert len(done) == count
    assert clock.next == []


def test_short_work_does_not_wait_behind_long_work():
    clock = Turns()
    slices = SliceQueue(clock)

    def go_on() -> None:
        slices.later(go_on)

    for _ in range(1000):
        slices.later(go_on)
    for _ in range(3):
        clock.next.pop()()
        done = 0
        while slices.has_time(SLICE_BYTES):
            done += SLICE_BYTES
        assert done == TURN_BYTES
