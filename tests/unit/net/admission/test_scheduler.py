"""The scheduler measures CPU time and shares it among principals and connections."""

import gc
import weakref

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.net.admission.scheduler import QUANTUM_SECONDS, SHORT_BYTES, STEP_BYTES
from tests.support.garbage import classes_in_cycles


def test_uncontended_request_runs_at_once_without_a_timer(member):
    flow = member.flow("10.0.0.1")
    member.scheduler.run_or_queue_request(flow, member.task("a"))
    assert member.ran == ["a"]
    assert flow.principal.cpu_seconds == pytest.approx(0.001)
    assert not member.clock.getDelayedCalls()


def test_requests_are_queued_once_the_time_slice_is_used_up(member):
    flow = member.flow("10.0.0.1")
    member.scheduler.run_or_queue_request(flow, member.task("long", QUANTUM_SECONDS))
    member.scheduler.run_or_queue_request(flow, member.task("next"))
    assert member.ran == ["long"]
    member.iterate()
    assert member.ran == ["long", "next"]


def test_request_runs_immediately_in_a_new_reactor_iteration(member):
    flow = member.flow("10.0.0.1")
    member.scheduler.run_or_queue_request(flow, member.task("long", QUANTUM_SECONDS))
    member.after_reading.read(
        lambda: member.scheduler.run_or_queue_request(flow, member.task("next"))
    )
    assert member.ran == ["long", "next"]


def test_queued_tasks_run_only_until_the_iterations_cpu_limit_is_reached(member):
    member.queue(member.flow("10.0.0.1"), "a", 100, QUANTUM_SECONDS / 4)
    member.iterate()
    assert len(member.ran) == 4


def test_time_slice_ends_even_if_tasks_report_using_no_cpu_time(member):
    member.queue(member.flow("10.0.0.1"), "a", 10_000, 0)
    member.iterate()
    assert 0 < len(member.ran) < 1000


def test_clients_share_cpu_time_equally_regardless_of_task_size(member):
    member.queue(member.flow("10.0.0.1"), "expensive", 100, 0.01)
    member.queue(member.flow("10.0.0.2"), "cheap", 1000, 0.001)
    member.iterate(100)
    ratio = member.ran.count("cheap") / member.ran.count("expensive")
    assert ratio == pytest.approx(10, rel=0.1)


def test_more_connections_do_not_give_a_client_more_cpu_time(member):
    for _ in range(50):
        member.queue(member.flow("10.0.0.1"), "many", 20)
    member.queue(member.flow("10.0.0.2"), "one", 1000)
    member.iterate(100)
    assert member.ran.count("one") == pytest.approx(member.ran.count("many"), abs=2)


def test_addresses_in_one_ipv6_prefix_are_scheduled_as_one_client(member):
    first, second = member.flow("2001:db8::1"), member.flow("2001:db8::2%eth0")
    assert first.principal is second.principal
    assert member.flow("2001:db8:0:1::1").principal is not first.principal
    assert member.flow("::ffff:10.0.0.1").principal is member.flow("10.0.0.1").principal


@pytest.mark.parametrize("address", ["10.0.0.1", "10.0.0.2"])
def test_new_request_runs_before_the_queued_requests_of_another_connection(
    member, address
):
    member.queue(member.flow("10.0.0.1"), "busy", 1000)
    member.iterate(10)
    member.ran.clear()
    member.scheduler.run_or_queue_request(member.flow(address), member.task("new"))
    member.iterate()
    assert member.ran[0] == "new"


def test_unauthenticated_clients_together_get_a_quarter_of_one_users_cpu_share(member):
    for host in range(50):
        member.queue(member.flow(f"10.0.1.{host}", is_auth_enabled=True), "guest", 20)
    member.queue(
        member.flow("10.0.0.1", names=("app",), is_auth_enabled=True), "app", 1000
    )
    member.iterate(100)
    ratio = member.ran.count("app") / member.ran.count("guest")
    assert ratio == pytest.approx(4, rel=0.1)


def test_after_login_a_connections_cpu_and_memory_use_count_against_its_user(member):
    flow = member.flow("10.0.0.1", is_auth_enabled=True)
    before = flow.principal
    member.reserve(flow, "body", 1000)
    member.scheduler.queue_task(
        lambda: member.control.attribute_to_user(flow, "app"), flow
    )
    member.queue(flow, "after", 2)
    member.iterate(2)
    assert member.ran == ["after", "after"]
    assert (flow.principal.name, flow.principal.reserved_bytes) == ("user app", 1000)
    assert before.reserved_bytes == before.memory_limit_owner.reserved_bytes == 0
    assert flow.principal.cpu_seconds == pytest.approx(0.002, rel=0.05)


def test_earlier_uncontended_cpu_use_does_not_starve_a_client_later(member):
    early = member.flow("10.0.0.1")
    for _ in range(100):
        member.after_reading.read(
            lambda: member.scheduler.run_or_queue_request(
                early, member.task("alone", 1.0)
            )
        )
    member.queue(member.flow("10.0.0.2"), "late", 1000)
    member.queue(early, "early", 1000)
    member.iterate(100)
    assert member.ran.count("early") > 50


def test_time_to_apply_a_write_counts_against_the_cpu_share_of_its_client(member):
    writer, reader = member.flow("10.0.0.1"), member.flow("10.0.0.2")
    member.scheduler.switch_flow(member.scheduler.switch_flow(writer, 0.05))
    member.queue(writer, "writer", 100)
    member.queue(reader, "reader", 100)
    member.iterate(10)
    assert set(member.ran) == {"reader"}


def test_cpu_time_of_a_queued_task_counts_against_the_connection_that_queued_it(member):
    flow = member.flow("10.0.0.1")
    member.scheduler.run_or_queue_request(
        flow, lambda: member.scheduler.queue_task(member.task("a", 0.5))
    )
    member.iterate()
    assert flow.cpu_seconds == pytest.approx(0.5, rel=0.01)


def test_failing_task_is_logged_and_the_others_still_run(member, logged_failures):
    flow = member.flow("10.0.0.1")
    member.scheduler.queue_task(lambda: 1 / 0, flow)
    member.queue(flow, "next", 1)
    member.iterate()
    assert member.ran == ["next"]
    assert len(logged_failures) == 1
    logged_failures.clear()


def test_only_small_work_may_continue_once_the_cpu_time_slice_is_used_up(member):
    responses = []

    def work():
        responses.append(member.scheduler.has_time_left(STEP_BYTES + 1))
        responses.append(member.scheduler.has_time_left())
        member.cost += QUANTUM_SECONDS
        responses.append(member.scheduler.has_time_left())
        responses.append(member.scheduler.has_time_left(SHORT_BYTES))

    member.scheduler.run_or_queue_request(member.flow("10.0.0.1"), work)
    assert responses == [False, True, False, True]


def test_work_not_tied_to_a_connection_gets_one_time_slice_per_iteration(member):
    assert member.scheduler.has_time_left()
    member.cost += QUANTUM_SECONDS
    assert not member.scheduler.has_time_left()
    member.iterate()
    assert member.scheduler.has_time_left()


def test_canceling_a_wait_for_cpu_time_leaves_no_task_queued_for_the_connection(member):
    waiting = member.scheduler.wait_to_start_request()
    waiting.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert not member.scheduler.background.held
    member.iterate()


def test_wait_for_cpu_time_leaves_no_reference_cycle(member):
    def wait() -> None:
        waiting = member.scheduler.wait_to_start_request()
        member.iterate()
        assert waiting.called

    assert "Deferred" not in classes_in_cycles(wait)


def steps(member, count, result="done"):
    for _ in range(count):
        member.cost += QUANTUM_SECONDS
        yield
    return result


def test_short_generator_task_completes_without_yielding_to_the_reactor(member):
    assert member.scheduler.run_generator(steps(member, 0)) == "done"


def test_long_generator_task_continues_in_later_reactor_iterations(member):
    results = []
    running = member.scheduler.run_generator(steps(member, 10))
    assert isinstance(running, Deferred)
    running.addCallback(results.append)
    member.iterate(5)
    assert results == []
    member.iterate(5)
    assert results == ["done"]


def test_exception_in_a_scheduled_generator_fails_its_deferred(member):
    failures = []
    member.scheduler.queue_generator(1 / 0 for _ in range(1)).addErrback(
        failures.append
    )
    member.iterate()
    assert failures[0].check(ZeroDivisionError)


def test_canceled_generator_is_freed_without_garbage_collection(member):
    generator = steps(member, 10)
    reference = weakref.ref(generator)
    running = member.scheduler.queue_generator(generator)
    del generator
    gc.disable()
    try:
        running.addErrback(lambda _: None).cancel()
        member.iterate()
        assert reference() is None
    finally:
        gc.enable()


def test_state_of_clients_without_connections_is_eventually_dropped(member):
    kept = member.flow("10.0.0.1")
    for host in range(5000):
        member.flow(f"10.1.{host >> 8}.{host & 255}").close()
    assert len(member.control.principals) < 2000
    assert kept.principal in member.control.principals


def test_canceling_a_queued_generator_frees_it_immediately(member):
    steps = (None for _ in range(10))
    result = member.scheduler.queue_generator(steps, member.flow("10.0.0.1"))
    freed = weakref.ref(steps)
    del steps
    result.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert freed() is None
    member.iterate()


@pytest.mark.parametrize(("others", "steps"), [(0, 12), (1, 4)])
def test_task_must_yield_sooner_while_other_clients_are_waiting(member, others, steps):
    def work():
        while member.scheduler.has_time_left():
            member.task("step", QUANTUM_SECONDS / 12)()

    member.scheduler.queue_task(work, member.flow("10.0.0.1"))
    member.queue(member.flow("10.0.0.2"), "other", others)
    member.iterate()
    assert member.ran.count("step") == steps


def test_cleanup_tasks_and_queued_requests_both_progress_in_each_iteration(member):
    flow = member.flow("10.0.0.1")
    for number in range(50):
        member.queue(member.flow(f"10.0.1.{number}"), "request", 10)
    for _ in range(10):
        member.scheduler.queue_cleanup(member.task("cleanup"), flow)
    member.iterate()
    assert member.ran == ["cleanup"] * 3 + ["request"] * 3
    member.iterate(3)
    assert member.ran.count("cleanup") == 10
    assert flow.cpu_seconds == pytest.approx(0.01, rel=0.05)
