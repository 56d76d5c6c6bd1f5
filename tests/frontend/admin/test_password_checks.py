"""Tests that password checks are limited in concurrency and queued fairly."""

from __future__ import annotations

from collections import OrderedDict

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.errors import Unavailable
from kvd.frontend.admin.password_checks import PasswordChecks, QueueKey


class Bench:
    """``PasswordChecks`` with fake threads. ``order`` lists the checks that ran."""

    def __init__(self, running_max: int = 1, waiting_max: int = 10) -> None:
        self.order: list[str] = []
        self.running: list[tuple[object, Deferred]] = []
        self.refused: list[str] = []
        self.checks = PasswordChecks(
            threads=self, running_max=running_max, waiting_max=waiting_max
        )

    def run(self, call) -> Deferred:
        done: Deferred = Deferred()
        self.running.append((call, done))
        return done

    def ask(self, name: str, address: str, user: str) -> Deferred:
        def call() -> str:
            self.order.append(name)
            return name

        answer = self.checks.run(call, QueueKey(address, user))
        return answer.addErrback(self._refused, name)

    def _refused(self, failure, name: str) -> None:
        failure.trap(Unavailable, CancelledError)
        self.refused.append(name)

    def finish(self) -> None:
        while self.running:
            call, done = self.running.pop(0)
            done.callback(call())


def test_checks_beyond_the_concurrency_limit_wait():
    bench = Bench(running_max=2)
    answers = [bench.ask(str(number), "a", "u") for number in range(5)]
    assert len(bench.running) == 2
    assert len(bench.checks) == 3
    got = []
    for answer in answers:
        answer.addCallback(got.append)
    bench.finish()
    assert got == bench.order == ["0", "1", "2", "3", "4"]
    assert len(bench.checks) == 0


def test_client_queues_are_served_round_robin():
    bench = Bench()
    bench.ask("first", "z", "z")
    for number in range(3):
        bench.ask(f"flood{number}", "a", "ann")
    bench.ask("other address", "b", "ann")
    bench.ask("other user", "a", "bob")
    bench.finish()
    assert bench.order == [
        "first",
        "flood0",
        "other address",
        "other user",
        "flood1",
        "flood2",
    ]


@pytest.mark.parametrize("lane", [QueueKey("a", "bob"), QueueKey("b", "ann")])
def test_clients_with_a_failed_login_are_served_last(lane):
    """A failure affects the address and the user independently."""
    bench = Bench()
    bench.checks.record_result(QueueKey("a", "ann"), right=False)
    bench.ask("running", "z", "z")
    for number in range(3):
        bench.ask(f"suspect{number}", *lane)
    bench.ask("one", "c", "carl")
    bench.ask("two", "d", "dora")
    bench.finish()
    assert bench.order[1:3] == ["one", "two"]
    assert bench.order[3:] == ["suspect0", "suspect1", "suspect2"]


def test_successful_login_restores_normal_priority():
    bench = Bench()
    bench.checks.record_result(QueueKey("a", "ann"), right=False)
    bench.checks.record_result(QueueKey("a", "ann"), right=True)
    bench.ask("running", "z", "z")
    bench.ask("ann", "a", "ann")
    bench.ask("other", "b", "bob")
    bench.finish()
    assert bench.order == ["running", "ann", "other"]


def test_number_of_tracked_failed_logins_is_limited():
    bench = Bench()
    for number in range(5000):
        bench.checks.record_result(QueueKey(f"a{number}", f"u{number}"), right=False)
    assert len(bench.checks._suspects) == 4096
    assert not bench.checks._had_recent_failure(QueueKey("a0", "u0"))
    assert bench.checks._had_recent_failure(QueueKey("a4999", "u4999"))


def test_full_queue_evicts_a_check_of_a_client_with_a_failed_login():
    bench = Bench(waiting_max=3)
    bench.checks.record_result(QueueKey("bad", "x"), right=False)
    bench.ask("running", "z", "z")
    for number in range(4):
        bench.ask(f"guess{number}", "bad", f"u{number}")
    assert bench.refused == ["guess3"]  # ranks no better than the waiting checks
    bench.ask("good", "b", "bob")
    assert len(bench.refused) == 2
    bench.finish()
    assert bench.order[:2] == ["running", "good"]


def test_full_queue_evicts_a_check_of_the_busiest_address():
    """A client that invents user names has many queues but only one address."""
    bench = Bench(waiting_max=3)
    bench.ask("running", "z", "z")
    for number in range(3):
        bench.ask(f"flood{number}", "a", f"u{number}")
    bench.ask("good", "b", "bob")
    bench.ask("flood3", "a", "u9")
    assert len(bench.refused) == 2
    assert "good" not in bench.refused
    assert "flood3" in bench.refused


def test_full_queue_rejects_a_new_check_of_equal_rank():
    bench = Bench(waiting_max=1)
    for name in ("running", "first", "second"):
        bench.ask(name, name, name)
    assert bench.refused == ["second"]


def test_cancel_removes_a_waiting_check_but_not_a_running_one():
    bench = Bench()
    running = bench.ask("running", "a", "u")
    waiting = [bench.ask(f"waiting{number}", "a", "u") for number in range(2)]
    waiting[1].cancel()
    running.cancel()
    assert len(bench.checks) == 1
    bench.finish()
    assert bench.order == ["running", "waiting0"]
    assert sorted(bench.refused) == ["running", "waiting1"]


def test_exception_in_a_check_fails_only_its_own_request():
    bench = Bench()
    failed = []
    checks = bench.checks
    checks.run(lambda: 1 / 0, QueueKey("a", "u")).addErrback(failed.append)
    other = bench.ask("other", "b", "v")
    (_, done), bench.running = bench.running[0], []
    done.errback(ZeroDivisionError())
    bench.finish()
    assert failed[0].check(ZeroDivisionError)
    assert other.result == "other"


class Looks(OrderedDict):
    """An ``OrderedDict`` that counts membership tests."""

    asked = 0

    def __contains__(self, key) -> bool:
        self.asked += 1
        return super().__contains__(key)


def test_failed_login_flood_is_rejected_without_scanning_the_queue():
    bench = Bench(waiting_max=100)
    bench.checks.record_result(QueueKey("bad", "x"), right=False)
    bench.ask("running", "z", "z")
    for number in range(100):
        bench.ask(f"guess{number}", "bad", f"u{number}")
    looks = bench.checks._suspects = Looks(bench.checks._suspects)
    bench.ask("one more", "bad", "y")
    assert bench.refused == ["one more"]
    assert looks.asked <= 2


def test_immediate_retry_of_an_evicted_check_cannot_exceed_the_limit():
    bench = Bench(waiting_max=3)
    waiting = []

    def again(name: str) -> None:
        waiting.append(len(bench.checks))
        bench.ask(f"{name} again", "a", "other")
        waiting.append(len(bench.checks))

    bench.ask("running", "z", "z")
    for number in range(3):
        answer = bench.checks.run(str, QueueKey("a", f"u{number}"))
        answer.addErrback(lambda _, name=f"flood{number}": again(name))
    bench.ask("good", "b", "bob")
    assert waiting == [3, 3]
    assert bench.refused == ["flood0 again"]


def test_finished_checks_leave_no_state_behind():
    bench = Bench()
    for number in range(5):
        bench.ask(str(number), f"a{number}", "u")
    bench.finish()
    assert not bench.checks._queues
    assert not bench.checks._shares
