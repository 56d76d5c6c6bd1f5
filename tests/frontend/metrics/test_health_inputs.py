"""Tests for the metrics through which a member feeds the health checks."""

import re

from twisted.internet.task import Clock

from kvd.frontend.metrics.recent import RecentIncreases
from kvd.health import readiness, trends
from tests.frontend.admission.member import Member, response_of
from tests.support.client_port import Client


def test_every_readiness_check_is_a_metric_that_the_health_checks_know():
    member = Member()
    # This adds the one optional check, without the thread that hashes the password.
    object.__setattr__(member.site.member.config, "root_password_file", "password")
    client = Client(member).send("GET /readyz?verbose HTTP/1.1\r\nHost: k\r\n\r\n")
    member.settle()
    results = re.findall(r"\[(.)\](\w+)", response_of(client).body.decode())
    client.lose()
    metrics = member.components.metrics_page.values({"kvd_ready"})
    member.harness.stop()
    checks = {check: sign == "+" for sign, check in results}
    del checks["linearizable_read"]  # It needs a request, which kvctl makes itself.
    assert {labels[0][1]: bool(it) for (_, labels), it in metrics.items()} == checks
    del checks["serializable_read"]  # It never fails.
    assert checks.keys() == readiness.EXPLANATIONS.keys() | readiness.REPORTED_ELSEWHERE


def test_member_reads_every_counter_that_the_health_checks_need():
    member = Member()
    counters = {counter for counter, _ in member.components.recent_increases._read()}
    member.components.watchdog.stalls += 2
    metrics = member.components.metrics_page.values({trends.INCREASE_METRIC})
    member.harness.stop()
    assert counters | {"peer-disconnections"} == trends.PERIOD_MINUTES.keys()
    assert list(metrics.values()) == [2]


def test_increase_is_reported_for_its_period_and_then_forgotten():
    clock, counters = Clock(), {("peer-disconnections", "a"): 2}
    recent = RecentIncreases(clock, counters.copy)
    recent.start()

    def increases_after(minutes):
        clock.pump([15] * 4 * minutes)
        return [sample.value for sample in recent.samples()]

    assert increases_after(10) == [2]
    counters["peer-disconnections", "a"] += 3
    assert increases_after(20) == [5]
    assert increases_after(1) == [3]
    assert increases_after(10) == []
    recent.stop()
    assert not clock.getDelayedCalls()
