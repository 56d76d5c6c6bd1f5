"""Tests that password checks are limited in concurrency and queued fairly."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.errors import Unavailable
from kvd.frontend.passwords.checks import PasswordChecks
from tests.support.reactor_timing import count_executed_lines


class CheckHarness:
    """``PasswordChecks`` with fake threads. ``order`` lists the checks that ran."""

    def __init__(self, running_max: int = 1, waiting_max: int = 10) -> None:
        self.order: list[str] = []
        self.running: list[tuple[object, Deferred]] = []
        self.rejected: list[str] = []
        self.checks = PasswordChecks(
            threads=self, running_max=running_max, waiting_max=waiting_max
        )

    def run(self, call) -> Deferred:
        done: Deferred = Deferred()
        self.running.append((call, done))
        return done

    def submit(self, name: str, address: str, connection: str) -> Deferred:
        def call() -> str:
            self.order.append(name)
            return name

        response = self.checks.run(call, address, connection)
        return response.addErrback(self._on_rejected, name)

    def _on_rejected(self, failure, name: str) -> None:
        failure.trap(Unavailable, CancelledError)
        self.rejected.append(name)

    def finish(self) -> None:
        while self.running:
            call, done = self.running.pop(0)
            done.callback(call())


def test_password_checks_beyond_the_concurrency_limit_are_queued():
    harness = CheckHarness(running_max=2)
    responses = [harness.submit(str(number), "a", "u") for number in range(5)]
    assert len(harness.running) == 2
    assert len(harness.checks) == 3
    got = []
    for response in responses:
        response.addCallback(got.append)
    harness.finish()
    assert got == harness.order == ["0", "1", "2", "3", "4"]
    assert len(harness.checks) == 0


def test_password_checks_of_different_clients_are_served_round_robin():
    harness = CheckHarness()
    harness.submit("first", "z", "z")
    for number in range(3):
        harness.submit(f"flood{number}", "a", "ann")
    harness.submit("other address", "b", "ann")
    harness.submit("other connection", "a", "bob")
    harness.finish()
    assert harness.order == [
        "first",
        "flood0",
        "other address",
        "other connection",
        "flood1",
        "flood2",
    ]


@pytest.mark.parametrize(("failed", "later"), [("a", "a"), ("2001::1", "2001::2")])
def test_clients_with_a_failed_login_are_served_last(failed, later):
    harness = CheckHarness()
    harness.checks.record_login_result(failed, is_correct=False)
    harness.submit("running", "z", "z")
    for number in range(3):
        harness.submit(f"suspect{number}", later, "bob")
    harness.submit("one", "c", "carl")
    harness.submit("two", "d", "dora")
    harness.finish()
    assert harness.order[1:3] == ["one", "two"]
    assert harness.order[3:] == ["suspect0", "suspect1", "suspect2"]


def test_only_a_waiting_check_is_canceled_on_condition():
    harness = CheckHarness()
    checks = [harness.submit(name, "a", "u") for name in ("running", "waiting")]
    for check in checks:
        harness.checks.cancel_if_waiting(check)
    harness.finish()
    assert (checks[0].result, harness.rejected) == ("running", ["waiting"])


def test_successful_login_restores_the_normal_queue_priority_of_a_client():
    harness = CheckHarness()
    harness.checks.record_login_result("a", is_correct=False)
    harness.checks.record_login_result("a", is_correct=True)
    harness.submit("running", "z", "z")
    harness.submit("ann", "a", "ann")
    harness.submit("other", "b", "bob")
    harness.finish()
    assert harness.order == ["running", "ann", "other"]


def test_number_of_tracked_failed_logins_is_limited():
    harness = CheckHarness()
    for number in range(5000):
        harness.checks.record_login_result(f"a{number}", is_correct=False)
    assert len(harness.checks._failed_logins) == 4096
    assert "a0" not in harness.checks._failed_logins
    assert "a4999" in harness.checks._failed_logins


def test_full_queue_drops_a_password_check_of_a_client_with_a_failed_login():
    harness = CheckHarness(waiting_max=3)
    harness.checks.record_login_result("bad", is_correct=False)
    harness.submit("running", "z", "z")
    for number in range(4):
        harness.submit(f"guess{number}", "bad", f"u{number}")
    assert harness.rejected == ["guess3"]  # ranks no better than the waiting checks
    harness.submit("good", "b", "bob")
    assert len(harness.rejected) == 2
    harness.finish()
    assert harness.order[:2] == ["running", "good"]


def test_full_queue_drops_a_password_check_from_the_address_that_queued_most():
    """A client that opens many connections has many queues but only one address."""
    harness = CheckHarness(waiting_max=3)
    harness.submit("running", "z", "z")
    for number in range(3):
        harness.submit(f"flood{number}", "a", f"u{number}")
    harness.submit("good", "b", "bob")
    harness.submit("flood3", "a", "u9")
    assert len(harness.rejected) == 2
    assert "good" not in harness.rejected
    assert "flood3" in harness.rejected


def test_full_queue_rejects_a_new_password_check_if_all_clients_have_equal_priority():
    harness = CheckHarness(waiting_max=1)
    for name in ("running", "first", "second"):
        harness.submit(name, name, name)
    assert harness.rejected == ["second"]


def test_canceling_a_password_check_removes_it_only_if_it_has_not_started():
    harness = CheckHarness()
    running = harness.submit("running", "a", "u")
    waiting = [harness.submit(f"waiting{number}", "a", "u") for number in range(2)]
    waiting[1].cancel()
    running.cancel()
    assert len(harness.checks) == 1
    harness.finish()
    assert harness.order == ["running", "waiting0"]
    assert sorted(harness.rejected) == ["running", "waiting1"]


def test_exception_in_a_password_check_fails_only_its_own_request():
    harness = CheckHarness()
    failed = []
    checks = harness.checks
    checks.run(lambda: 1 / 0, "a", "u").addErrback(failed.append)
    other = harness.submit("other", "b", "v")
    (_, done), harness.running = harness.running[0], []
    done.errback(ZeroDivisionError())
    harness.finish()
    assert failed[0].check(ZeroDivisionError)
    assert other.result == "other"


@pytest.mark.source_only("counts lines of Python")
def test_cost_of_a_password_check_does_not_depend_on_the_queue_length():
    def lines_with(waiting: int) -> int:
        harness = CheckHarness(waiting_max=waiting)
        for number in range(waiting + 1):
            harness.submit("guess", f"a{number // 4}", "u")

        def displace_and_run_one() -> None:
            harness.submit("good", "b", "u")
            harness.running[0][1].callback(None)

        return count_executed_lines(displace_and_run_one)

    assert lines_with(1000) == lines_with(20)


def test_retry_of_a_dropped_password_check_cannot_exceed_the_queue_limit():
    harness = CheckHarness(waiting_max=3)
    waiting = []

    def again(name: str) -> None:
        waiting.append(len(harness.checks))
        harness.submit(f"{name} again", "a", "other")
        waiting.append(len(harness.checks))

    harness.submit("running", "z", "z")
    for number in range(3):
        response = harness.checks.run(str, "a", f"u{number}")
        response.addErrback(lambda _, name=f"flood{number}": again(name))
    harness.submit("good", "b", "bob")
    assert waiting == [3, 3]
    assert harness.rejected == ["flood0 again"]


def test_finished_password_checks_leave_no_per_client_state():
    harness = CheckHarness()
    for number in range(5):
        harness.submit(str(number), f"a{number}", "u")
    harness.finish()
    assert not harness.checks._queue.groups
    assert not harness.checks._preferred
