"""The measured memory decides which transfers and connections are ended."""

from math import inf

import attrs
import pytest
from twisted.internet.task import Clock

from kvd.config import Config
from kvd.server.memory_backstop import IDLE_SECONDS, MemoryBackstop

MIB = 1 << 20


def make_backstop(
    mib, *, limit_mib=512, clock=None, connections=(0,), pending=(), transfers=()
):
    """
    :param mib: the ``resident``, ``store``, ``trimmable`` and ``usable`` sizes.
    :param connections: the further MiB that each connection uses.
    :param pending: the same for each TLS handshake.
    :param transfers: the same for each transfer that waits for its client.
    """

    def resident_bytes():
        return (mib["resident"] + sum([*connections, *pending, *transfers])) * MIB

    def cancel_idle_transfers():
        for _ in range(10):  # one time slice
            if not transfers or backstop.idle_seconds_max() > 0:
                return True
            del transfers[0]
        return False

    def shed_handshakes(count):
        return len([pending.pop() for _ in pending[:count]])

    def disconnect(count):
        del connections[:count]

    def trim():
        mib["resident"] -= mib.pop("trimmable", 0)

    backstop = MemoryBackstop(
        config=Config(memory_limit_bytes=limit_mib * MIB, client_memory_bytes=48 * MIB),
        clock=clock or Clock(),
        resident_bytes=resident_bytes,
        store_bytes=lambda: mib["store"] * MIB,
        connections=lambda: len(connections),
        cancel_idle_transfers=cancel_idle_transfers,
        disconnect=disconnect,
        shed_handshakes=shed_handshakes,
        trim=trim,
        force_trim=trim,
        usable_bytes=lambda: mib.get("usable", limit_mib) * MIB,
    )
    return backstop


@pytest.mark.parametrize(
    ("mib", "seconds"),
    [
        ({"store": 10, "resident": 250}, inf),
        ({"store": 10, "resident": 300}, IDLE_SECONDS),
        ({"store": 10, "resident": 300, "trimmable": 100}, inf),
        ({"store": 90, "resident": 400}, inf),
        ({"store": 90, "resident": 450}, IDLE_SECONDS),
        ({"store": 90, "resident": 500}, 0),
    ],
)
def test_transfers_may_be_idle_unless_memory_is_unexplained_or_scarce(mib, seconds):
    assert make_backstop(dict(mib)).idle_seconds_max() == seconds


def test_memory_that_a_larger_store_has_left_behind_is_not_blamed_on_clients():
    mib = {"store": 400, "resident": 900}
    backstop = make_backstop(mib, limit_mib=4096)
    backstop.record_usage()
    mib["store"] = 0
    assert backstop.idle_seconds_max() == inf


def test_connections_that_fill_the_memory_quickly_are_closed_before_the_limit():
    clock, connections = Clock(), []
    make_backstop({"resident": 100}, clock=clock, connections=connections).start()
    for _ in range(2000):
        connections += [0.25] * 4
        assert 100 + sum(connections) < 512
        clock.advance(0.001)
    assert 100 + sum(connections) > 440


@pytest.mark.parametrize(
    ("mib", "left"),
    [
        ({"resident": 480}, 2000),
        ({"resident": 500, "trimmable": 100}, 2000),
        ({"resident": 900}, 128),
    ],
)
def test_connections_stay_if_they_fit_or_are_too_few_to_be_the_cause(mib, left):
    clock, connections = Clock(), [0] * 2000
    backstop = make_backstop(dict(mib), clock=clock, connections=connections)
    backstop.start()
    clock.pump([0.01] * 100)
    assert len(connections) == left
    backstop.stop()
    assert not clock.getDelayedCalls()


@pytest.mark.parametrize("count", [1, 2000])
def test_tls_handshakes_are_aborted_before_connections(count):
    clock, connections, pending = Clock(), [0] * count, [0.06] * 2000
    make_backstop(
        {"resident": 390}, clock=clock, connections=connections, pending=pending
    ).start()
    clock.pump([0.01] * 100)
    assert 1400 < len(pending) < 1610
    assert len(connections) == count


def test_transfers_that_fill_the_memory_quickly_are_canceled_before_the_limit():
    clock, transfers, mib = Clock(), [], {"store": 0, "resident": 100}
    make_backstop(mib, clock=clock, transfers=transfers).start()
    for _ in range(2000):
        transfers.append(0.5)
        assert 100 + sum(transfers) < 512
        clock.advance(0.001)
    assert 100 + sum(transfers) > 480


def test_flood_of_connections_does_not_cancel_a_transfer():
    clock, connections, transfers = Clock(), [], [0]
    mib = {"store": 0, "resident": 100}
    make_backstop(
        mib, clock=clock, connections=connections, transfers=transfers
    ).start()
    for _ in range(2000):
        connections += [0.25] * 4
        clock.advance(0.001)
    assert transfers


@pytest.mark.parametrize("later_mib", [[503], [480, 500]])
def test_transfers_are_canceled_again_only_once_the_process_has_grown(later_mib):
    clock, transfers, mib = Clock(), [0] * 20, {"store": 0, "resident": 500}
    make_backstop(mib, clock=clock, transfers=transfers).start()
    clock.pump([0.01] * 10)
    assert not transfers
    transfers.append(0)
    clock.pump([0.01] * 10)
    assert transfers
    for resident_mib in later_mib:
        mib["resident"] = resident_mib
        clock.pump([0.01] * 10)
    assert not transfers


def test_slow_trim_leaves_half_of_the_time_for_other_work():
    def trim_slowly():
        clock.rightNow += 0.1

    clock = Clock()
    backstop = make_backstop({"resident": 900}, clock=clock, connections=[0] * 2000)
    attrs.evolve(backstop, force_trim=trim_slowly).start()
    next_check = min(clock.getDelayedCalls(), key=lambda call: call.getTime())
    assert 0.1 <= next_check.getTime() - clock.seconds() < 0.11


def test_slow_trim_is_not_repeated_for_each_transfer():
    clock = Clock()
    backstop = make_backstop({"store": 0, "resident": 500}, clock=clock)
    backstop = attrs.evolve(backstop, trim=lambda: clock.advance(0.01))
    for sweeps in 1, 2:
        for _ in range(100):
            backstop.idle_seconds_max()
        clock.advance(1)
        assert clock.seconds() == pytest.approx(sweeps * 1.01)


@pytest.mark.parametrize(
    ("usable_at_start", "usable", "resident", "new_limit"),
    [
        (512, 256, 250, 256),
        (512, 1024, 500, 1024),
        (4096, 256, 250, 256),  # The limit of 512 MiB comes from the option.
        (4096, 8192, 500, None),
        (512, 512, 500, None),
    ],
)
def test_backstop_follows_a_container_that_is_resized_in_place(
    log_lines, usable_at_start, usable, resident, new_limit
):
    mib, clock = {"resident": 100, "store": 100, "usable": usable_at_start}, Clock()
    backstop = make_backstop(mib, clock=clock)
    backstop.start()
    mib["usable"] = usable
    clock.pump([5, 5, 5])
    mib["resident"] = resident
    is_critical = resident > 0.95 * (new_limit or 512)
    assert (backstop.idle_seconds_max() == 0) == is_critical
    assert len(log_lines) == (new_limit is not None)
    assert all(f"has changed to {new_limit} MiB" in line for line in log_lines)
    backstop.stop()
    assert not clock.getDelayedCalls()
