"""Large requests share a limited memory; small ones never wait."""

from __future__ import annotations

from collections import deque

import pytest

from kvd.net.http.admission import BUSY_SECONDS, BYTES_MAX, Admission

MIB = 1 << 20


class World:
    """An admission whose connections are names, and whose time is set by hand."""

    def __init__(self) -> None:
        self.now = 0.0
        self.told: deque[str] = deque()
        self.admission = Admission(lambda: self.now, self.told.append)

    def enter(self, name: str, size: int = BYTES_MAX) -> bool:
        """The first letter of a name is its address."""
        return self.admission.enter(name, address=name[0], size=size)


@pytest.fixture
def world() -> World:
    return World()


def test_requests_are_read_while_there_is_memory_for_them(world):
    assert world.enter("a1", BYTES_MAX // 4)
    assert world.enter("a2", BYTES_MAX // 4)
    assert not world.enter("a3", BYTES_MAX // 4)
    assert not world.enter("a3", BYTES_MAX // 4)
    world.admission.leave("a1")
    assert list(world.told) == ["a3"]
    assert world.enter("a3", BYTES_MAX // 4)


def test_an_address_leaves_as_much_as_it_has_to_others(world):
    sizes = [BYTES_MAX // 16] * 16
    names = "aaaaaaaaaabbbbbb"
    entered = [
        world.enter(f"{name}{number}", size)
        for number, (name, size) in enumerate(zip(names, sizes, strict=True))
    ]
    assert entered == [True] * 8 + [False] * 2 + [True] * 4 + [False] * 2


def test_the_largest_do_not_keep_out_the_smaller(world):
    sizes = [BYTES_MAX >> halvings for halvings in range(1, 12)]
    names = "bcdefghijkl"
    assert all(map(world.enter, names, sizes))
    assert not world.enter("a-large", 4 * MIB)
    assert not world.enter("a-small", MIB)
    world.admission.leave("d")
    assert list(world.told) == ["a-small"]


def test_a_request_of_any_size_is_read_when_there_is_no_other(world):
    assert world.enter("a1", 2 * BYTES_MAX)
    assert not world.enter("a2", 1)


def test_addresses_take_turns(world):
    assert world.enter("a1")
    assert not any(world.enter(name) for name in ("a2", "a3", "a4", "b1", "b2", "c1"))
    for name in ("a1", "a2", "b1", "c1", "a3", "b2"):
        world.admission.leave(name)
    assert list(world.told) == ["a2", "b1", "c1", "a3", "b2", "a4"]


def test_what_finds_no_room_keeps_out_nothing_smaller(world):
    assert world.enter("a1", BYTES_MAX // 2)
    assert not world.enter("b1", BYTES_MAX // 2)
    assert world.enter("c1", MIB)
    world.admission.leave("a1")
    assert not world.told
    world.admission.leave("c1")
    assert list(world.told) == ["b1"]


def test_a_head_becomes_a_request_of_another_size(world):
    assert world.enter("a1", MIB)
    assert world.enter("a1", BYTES_MAX)
    assert not world.enter("b1", 1)
    world.admission.leave("a1")
    assert list(world.told) == ["b1"]


def test_a_connection_lost_while_it_waits_is_forgotten(world):
    assert world.enter("a1")
    assert not world.enter("b1")
    assert not world.enter("c1")
    world.admission.leave("b1")
    world.admission.complete("c1")  # its client said no more
    world.admission.leave("c1")
    world.admission.leave("a1")
    world.admission.leave("a1")
    assert not world.told
    assert world.enter("d1")


def test_only_requests_that_keep_others_waiting_are_overdue(world):
    for name in ("a1", "a2", "a3"):
        assert world.enter(name, BYTES_MAX // 8)
    world.admission.complete("a2")  # it is answered, and that takes its time
    world.now = BUSY_SECONDS - 1
    assert world.enter("a3", BYTES_MAX // 8)  # some more of it has come
    assert world.admission.overdue() == []
    assert not world.enter("b1", BYTES_MAX)
    assert world.admission.overdue() == ["a1"]
    world.now = BUSY_SECONDS
    assert world.enter("a3", BYTES_MAX // 8)
    assert world.admission.overdue() == ["a1", "a3"]
