"""Tests for the metrics through which a member feeds the health checks."""

import re

import attrs
import pytest
from twisted.internet.task import Clock

from kvd.frontend.metrics.collector import MemberCollector
from kvd.frontend.metrics.recent import RecentIncreases
from kvd.health import readiness, trends
from kvd.raft.status import ProgressStatus
from tests.support.client_port import Client
from tests.unit.frontend.admission.member import Member, response_of


def test_every_readiness_check_is_a_metric_that_the_health_checks_know():
    member = Member()
    # Add the optional checks, without autopilot or the thread that hashes the password.
    object.__setattr__(member.site.member.config, "root_password_file", "password")
    object.__setattr__(
        member.site.member, "describe_cluster_problem", lambda: "a rival"
    )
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


def test_running_member_forgets_an_increase():
    member = Member()
    member.components.node.proposals.expired += 1
    page = member.components.metrics_page
    before = page.values({trends.INCREASE_METRIC})
    member.wait(140)
    after = page.values({trends.INCREASE_METRIC})
    member.harness.stop()
    assert (len(before), len(after)) == (3, 2)  # The period of two minutes is over.


@pytest.mark.parametrize("responds", [False, True])
def test_only_a_follower_that_responds_is_receiving_a_snapshot(responds):
    member = Member()
    follower = ProgressStatus(2, 0, 1, "snapshot", responds, True, True, lag_ticks=70)
    raft = attrs.evolve(member.components.node.status().raft, progress=(follower,))
    # The components have the node and the transport that these samples need.
    samples = list(MemberCollector._network_samples(member.components, raft))
    seconds = 70 * member.components.node.tick_seconds
    member.harness.stop()
    assert [sample.value for sample in samples[-2:]] == [seconds, responds]
