"""The memory ledger applies backpressure, cancels stalled streams and sheds load."""

import gc
import random
import weakref

import pytest

from kvd.net.admission.memory_ledger import (
    SMALL_BYTES,
    STALL_BYTES,
    STALL_SECONDS,
    Stage,
)
from tests.support.sizes import random_runs
from tests.unit.net.admission.harness import BUDGET, MIB, PROGRESS_SECONDS

POOL = 6 * MIB
"""The pool for requests of 64 KiB to 1 MiB."""
HUGE = 8 * MIB


def request(member, flow, label, size):
    reservation = member.reserve(flow, label)
    if reservation.request(size, member.task(label, 0)):
        member.ran.append(label)
    return reservation


def test_single_client_must_wait_once_it_holds_half_of_the_pool(member):
    flow = member.flow("10.0.0.1")
    granted = [request(member, flow, number, MIB) for number in range(100)]
    assert member.ledger.used_bytes == POOL // 2
    granted[0].release()
    member.iterate()
    assert member.ran == list(range(4))
    assert flow.principal.throttled == 97


def test_other_clients_do_not_wait_for_memory_behind_a_heavy_client(member):
    for _ in range(100):
        request(member, member.flow("10.0.0.1"), "heavy", MIB)
    request(member, member.flow("10.0.0.2"), "other", MIB)
    assert member.ran[-1] == "other"


def test_small_request_never_waits_for_memory(member):
    flow = member.flow("10.0.0.1")
    for _ in range(100):
        request(member, flow, "large", MIB)
    request(member, flow, "small", SMALL_BYTES)
    assert member.ran[-1] == "small"


def test_connections_of_one_client_are_granted_memory_round_robin(member):
    busy = member.flow("10.0.0.1")
    granted = [request(member, busy, "busy", MIB) for _ in range(100)]
    request(member, member.flow("10.0.0.1"), "other", MIB)
    granted[0].release()
    granted[1].release()
    member.iterate()
    assert "other" in member.ran


def test_memory_request_canceled_while_waiting_is_never_granted(member):
    flow = member.flow("10.0.0.1")
    first = request(member, flow, "first", BUDGET // 2)
    second = request(member, flow, "second", HUGE)
    first.release()
    second.release()
    member.iterate()
    assert member.ran == ["first"]
    assert member.ledger.used_bytes == 0


def test_client_using_the_most_memory_is_dropped_instead_of_a_new_client(member):
    for _ in range(60):
        member.reserve(member.flow("10.0.0.1"), "hoarder", MIB)
    member.reserve(member.flow("10.0.0.2"), "newcomer", 10 * MIB)
    member.iterate()
    assert set(member.canceled) == {("hoarder", True)}
    assert BUDGET // 2 < member.ledger.used_bytes < BUDGET


def test_memory_pressure_cancels_the_stream_that_uses_the_most_memory_first(
    member,
):
    member.reserve(member.flow("10.0.0.1"), "other connection", 20 * MIB)
    flow = member.flow("10.0.0.1")
    member.reserve(flow, "small", 5 * MIB)
    member.reserve(flow, "large", 40 * MIB)
    member.iterate()
    assert member.canceled == [("large", True)]


def test_unauthenticated_clients_count_as_one_client_when_freeing_memory(member):
    member.reserve(member.flow("10.0.0.1", names=("app",)), "app", 20 * MIB)
    for host in range(50):
        member.reserve(
            member.flow(f"10.0.1.{host}", is_auth_enabled=True), "guest", MIB
        )
    member.iterate()
    assert set(member.canceled) == {("guest", True)}


def test_uncancelable_memory_reservation_is_kept_even_when_over_budget(member):
    flow = member.flow("10.0.0.1")
    member.ledger.reserve(flow, None).resize(2 * BUDGET)
    member.iterate(3)
    assert member.ledger.used_bytes == 2 * BUDGET
    assert not member.clock.getDelayedCalls()


def test_light_client_is_not_canceled_when_a_heavy_one_cannot_be_canceled(
    member,
):
    member.ledger.reserve(member.flow("10.0.0.1"), None).resize(BUDGET)
    member.reserve(member.flow("10.0.0.2"), "light", MIB)
    member.iterate(3)
    assert member.canceled == []


def test_stalled_stream_is_canceled_while_another_on_its_connection_progresses(member):
    flow = member.flow("10.0.0.1")
    member.reserve(flow, "stalled", MIB).start_stall_timer()
    reading = member.reserve(flow, "reading", MIB)
    reading.start_stall_timer()
    for _ in range(int(PROGRESS_SECONDS) + 2):
        reading.record_bytes_transferred(MIB // 64)
        member.wait(1)
    assert member.canceled == [("stalled", False)]


def test_client_that_trickles_single_bytes_is_canceled_as_stalled(member):
    trickle = member.reserve(member.flow("10.0.0.1"), "trickle", MIB)
    trickle.start_stall_timer()
    for _ in range(int(PROGRESS_SECONDS) + 2):
        trickle.record_bytes_transferred(1)
        member.wait(1)
    assert member.canceled == [("trickle", False)]


def use_up_spare_memory(member):
    member.reserve(member.flow("watchers"), "watchers", BUDGET // 2)


def test_requests_stop_waiting_for_a_stalled_client_without_canceling_it(member):
    use_up_spare_memory(member)
    flow = member.flow("10.0.0.1")
    request(member, flow, "stalled", HUGE).start_stall_timer()
    request(member, flow, "waiting", HUGE)
    member.wait(int(STALL_SECONDS) - 1)
    assert member.ran == ["stalled"]
    member.wait(2)
    assert (member.ran, member.canceled) == (["stalled", "waiting"], [])


def trickle(member, reservations, seconds):
    for _ in range(seconds):
        for reservation in reservations:
            reservation.record_bytes_transferred(STALL_BYTES // 4)
        member.wait(1)


def test_requests_wait_for_a_slow_client_only_if_no_memory_is_spare(member):
    slow = [request(member, member.flow(f"10.0.0.{n}"), n, MIB) for n in range(100)]
    trickle(member, slow, 3)
    assert len(member.ran) == 2 * POOL // MIB
    trickle(member, slow, 30)
    assert (member.ledger.used_bytes, member.canceled) == (BUDGET // 2, [])


def test_slow_client_is_not_shed_as_stalled(member):
    slow = [request(member, member.flow(f"10.0.0.{n}"), n, MIB) for n in range(12)]
    trickle(member, slow, 10)
    member.reserve(member.flow("hoarder"), "hoarder", BUDGET)
    member.iterate()
    assert member.canceled == [("hoarder", True)]


@pytest.mark.parametrize("stage", [Stage.BODY, Stage.RESPONSE])
@pytest.mark.parametrize(("queued", "size"), [(HUGE, MIB), (MIB, 50_000)])
def test_request_does_not_wait_behind_much_larger_ones(member, stage, queued, size):
    for number in range(40):
        member.reserve(member.flow(f"10.0.0.{number}"), "", stage=stage).acquire(queued)
    assert member.reserve(member.flow("10.0.0.1"), "", stage=stage).acquire(size).called


def test_blocked_calls_on_busy_connections_cannot_keep_the_pool(member):
    use_up_spare_memory(member)
    blocked = [request(member, member.flow(f"10.0.0.{n}"), n, MIB) for n in range(6)]
    request(member, member.flow("other"), "other", MIB)
    for _ in range(int(STALL_SECONDS) + 1):
        for reservation in blocked:
            reservation.complete(MIB)
        trickle(member, blocked, 1)
    assert (member.ran[-1], member.canceled) == ("other", [])


def test_complete_writes_keep_the_pool_while_they_commit(member):
    for number in range(6):
        request(member, member.flow(f"10.0.0.{number}"), number, MIB).complete(MIB)
    request(member, member.flow("other"), "other", MIB)
    member.wait(int(STALL_SECONDS) - 1)
    assert "other" not in member.ran


def test_body_of_unknown_length_returns_the_unused_part_of_its_grant(member):
    flow = member.flow("10.0.0.1")
    first = request(member, flow, "first", HUGE)
    request(member, flow, "second", HUGE)
    first.complete(20_000)
    member.iterate()
    assert member.ran == ["first", "second"]


def test_longest_stalled_clients_are_shed_before_a_larger_active_one(member):
    member.reserve(member.flow("active"), "active", BUDGET // 3)
    for number in range(12):
        request(member, member.flow(f"10.0.0.{number}"), number, 4 * MIB)
    member.wait(6 * int(STALL_SECONDS))
    assert member.canceled == [(number, True) for number in range(4)]


def test_many_clients_wait_in_order_even_for_their_first_request(member):
    held = [request(member, member.flow(f"10.0.0.{n}"), n, MIB) for n in range(200)]
    for reservation in held:
        assert member.ledger.used_bytes <= POOL
        reservation.release()
        member.iterate()
    assert (member.ran, member.canceled) == (list(range(200)), [])


def test_smaller_requests_do_not_starve_a_large_one(member):
    size = MIB // 4
    held = [request(member, member.flow(f"10.0.0.{n}"), n, size) for n in range(24)]
    request(member, member.flow("large"), "large", MIB)
    for number in range(4):
        held[number].release()
        member.iterate()
        request(member, member.flow(f"10.0.1.{number}"), "later", size)
    assert member.ran[24:] == ["large"]


def test_client_is_not_shed_for_memory_that_it_was_granted(member):
    request(member, member.flow("waiting"), "waiting", HUGE)
    for number in range(64):
        member.reserve(member.flow(f"10.0.0.{number}"), "hoarder", MIB)
    member.iterate()
    assert set(member.canceled) == {("hoarder", True)}


def test_shared_memory_counts_once_until_its_last_holder_is_done(member):
    holders = [member.reserve(member.flow(f"10.0.0.{n}"), n) for n in range(100)]
    for holder in holders:
        holder.share("event", MIB)
    member.iterate()
    for holder in holders:
        assert member.ledger.used_bytes == MIB
        holder.unshare("event")
    assert (member.ledger.used_bytes, member.canceled) == (0, [])


@pytest.mark.parametrize(("events", "shed"), [(1, "other"), (40, "watch")])
def test_client_is_shed_for_shared_memory_only_by_its_real_size(member, events, shed):
    for number in range(200):
        member.reserve(member.flow("10.0.0.1"), "watch").share(number % events, MIB)
    for _ in range(BUDGET // MIB + 1 - events):
        member.reserve(member.flow("10.0.0.2"), "other", MIB)
    member.iterate()
    assert set(member.canceled) == {(shed, True)}


def test_client_that_stalls_many_requests_cannot_get_a_paused_client_canceled(member):
    request(member, member.flow("10.0.0.2"), "other", MIB).start_stall_timer()
    flow = member.flow("10.0.0.1")
    for _ in range(20):
        request(member, flow, "own", HUGE)
    member.wait(int(PROGRESS_SECONDS) - 1)
    assert set(member.canceled) == {("own", True)}
    member.wait(2)
    assert ("other", False) in member.canceled


def test_stream_waiting_on_the_server_is_never_canceled_as_stalled(member):
    reservation = member.reserve(member.flow("10.0.0.1"), "complete", MIB)
    reservation.start_stall_timer()
    reservation.stop_stall_timer()
    member.wait(2 * int(PROGRESS_SECONDS))
    assert member.canceled == []
    assert not member.clock.getDelayedCalls()


@pytest.mark.parametrize("seed", range(random_runs(20)))
def test_random_operations_leak_no_reserved_memory_and_no_waiting_request(member, seed):
    chance = random.Random(seed)
    flows = [
        member.flow(f"10.0.0.{number % 3}", is_auth_enabled=number > 5)
        for number in range(9)
    ]
    live, waiting = [], set()
    for number in range(500):
        flow, size = chance.choice(flows), chance.randrange(8 * MIB)
        action = chance.random()
        if action < 0.4:
            live.append(member.ledger.reserve(flow, None))
            if not live[-1].request(size, lambda it=live[-1]: waiting.discard(it)):
                waiting.add(live[-1])
        elif action < 0.5:
            live.append(member.reserve(flow, number, size))
        elif action < 0.6:
            member.control.attribute_to_user(flow, chance.choice("abc"))
        elif action < 0.7 and live:
            reservation = chance.choice(live)
            waiting.discard(reservation)
            reservation.complete(size // 8)
        elif live:
            reservation = live.pop(chance.randrange(len(live)))
            waiting.discard(reservation)
            reservation.release()
        member.iterate()
        assert member.ledger.used_bytes == sum(held.size for held in live)
    while live:
        granted = [reservation for reservation in live if reservation not in waiting]
        assert granted, "the remaining requests wait for nothing"
        for reservation in granted:
            live.remove(reservation)
            reservation.release()
        member.iterate(3)
    assert {principal.reserved_bytes for principal in member.control.principals} == {0}


def test_memory_limit_holds_when_a_connection_authenticates_while_requests_wait(member):
    flow = member.flow("10.0.0.1", is_auth_enabled=True)
    reservations = [request(member, flow, number, MIB) for number in range(100)]
    member.control.attribute_to_user(flow, "app")
    for reservation in reservations[:8]:
        reservation.release()
    member.iterate()
    assert member.ledger.used_bytes == POOL // 2


def test_responses_and_request_bodies_wait_for_memory_in_separate_queues(
    member,
):
    flow = member.flow("10.0.0.1")
    for _ in range(100):
        request(member, flow, "body", HUGE)
    first, second = (member.reserve(flow, "", stage=Stage.RESPONSE) for _ in range(2))
    assert first.acquire(HUGE).called
    granted = second.acquire(HUGE)
    assert not granted.called
    first.release()
    member.iterate()
    assert granted.called


def test_memory_pressure_cancels_streams_before_it_closes_their_connection(member):
    flow = member.flow("10.0.0.1")
    member.reserve(flow, "connection", 40 * MIB).closes_flow = True
    member.reserve(flow, "stream", 30 * MIB)
    member.iterate()
    assert member.canceled == [("stream", True)]


def test_releasing_a_large_memory_reservation_triggers_garbage_collection(member):
    class Request:
        pass

    reservation = member.reserve(member.flow("10.0.0.1"), "request", BUDGET // 2)
    gc.collect(0)  # The collector is now far from running on its own.
    failed = Request()
    failed.traceback = failed
    reference = weakref.ref(failed)
    del failed
    reservation.resize(BUDGET // 2 - MIB)
    assert reference() is not None
    reservation.release()
    member.iterate()
    assert reference() is None


@pytest.mark.parametrize("stage", Stage)
def test_requests_that_fit_the_budget_only_one_at_a_time_take_turns(member, stage):
    first, second, small = (
        member.reserve(member.flow(f"10.0.0.{n}"), n, stage=stage) for n in range(3)
    )
    assert first.acquire(40 * MIB).called
    assert small.acquire(2 * MIB).called
    granted = second.acquire(40 * MIB)
    member.iterate()
    assert not granted.called
    first.release()
    member.iterate()
    assert granted.called
    assert member.canceled == []


def test_huge_requests_do_not_block_the_rest_of_their_size_class(member):
    for number in range(2):
        request(member, member.flow(f"10.0.0.{number}"), number, 40 * MIB)
    request(member, member.flow("other"), "other", 6 * MIB)
    assert member.ran == [0, "other"]


def test_stalled_huge_request_gives_way_to_the_next_one(member):
    for number in range(2):
        request(member, member.flow(f"10.0.0.{number}"), number, 40 * MIB)
    member.wait(int(STALL_SECONDS) + 1)
    assert member.ran == [0, 1]


def test_large_request_waits_for_memory_that_a_huge_upload_has_yet_to_fill(member):
    sizes = 40 * MIB, 8 * MIB, 20 * MIB
    uploads = [
        request(member, member.flow(f"10.0.0.{number}"), number, size)
        for number, size in enumerate(sizes)
    ]
    trickle(member, uploads[:2], 3)
    uploads[0].complete(sizes[0])
    member.iterate()
    assert member.canceled == []
    uploads[0].release()
    member.iterate()
    assert member.ran == [0, 1, 2]


def test_huge_upload_does_not_make_smaller_size_classes_wait_for_slow_clients(member):
    huge = request(member, member.flow("huge"), "huge", 40 * MIB)
    slow = [request(member, member.flow(f"10.0.0.{n}"), n, MIB) for n in range(6)]
    request(member, member.flow("other"), "other", MIB)
    trickle(member, [huge, *slow], 3)
    assert member.ran[-1] == "other"


def test_unused_part_of_a_huge_grant_gets_nobody_shed(member):
    upload = request(member, member.flow("10.0.0.1"), "upload", 40 * MIB)
    member.reserve(member.flow("10.0.0.2"), "other", 25 * MIB)
    request(member, member.flow("10.0.0.3"), "waiting", 40 * MIB)
    member.iterate()
    assert member.canceled == []
    assert upload.request(40 * MIB, member.task("again", 0))
    upload.resize(40 * MIB)
    member.iterate()
    assert member.canceled == [("upload", True)]


def test_grants_that_exceed_the_budget_do_not_get_small_clients_shed(member):
    member.reserve(member.flow("watcher"), "watcher", 1000)
    for address, stage in ("10.0.0.1", Stage.BODY), ("10.0.0.2", Stage.RESPONSE):
        member.reserve(member.flow(address), "huge", stage=stage).take(40 * MIB)
    member.iterate()
    assert member.canceled == [("huge", True)]


def test_measured_memory_cancels_the_longest_idle_transfers_until_it_is_fine(member):
    for label in "abc":
        member.reserve(member.flow(label), label, 100).start_stall_timer()
        member.clock.advance(1)
    assert not member.canceled
    member.ledger.idle_seconds_max = lambda: 1e9 if len(member.canceled) > 1 else 2.0
    member.clock.pump([1, 1])
    assert member.canceled == [("a", True), ("b", True)]
