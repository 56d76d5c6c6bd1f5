"""Tests round-robin and least-requests balancing, and outlier ejection."""

from collections import Counter

import pytest
from twisted.internet.task import Clock

from kvd.client.recipes import Instance, LeastRequests, Outliers, RoundRobin
from kvd.client.recipes.balancing import Balancer
from tests.support.reactor_timing import count_executed_lines


@pytest.fixture
def clock():
    return Clock()


class Service:
    """A balancer over a list of instances that the test can change."""

    def __init__(self, clock, picker, *ids, **outliers):
        self.now = [Instance(item, f"{item}:80") for item in ids]
        self._listed = ()
        self.balancer = Balancer(self._instances, picker, Outliers(**outliers), clock)

    def _instances(self):
        if self._listed != tuple(self.now):
            self._listed = tuple(self.now)
        return self._listed

    def pick(self, tried=()):
        load = self.balancer.pick(tried)
        return None if load is None else load.instance.id

    def picks(self, count):
        return "".join(self.pick() for _ in range(count))

    def load(self, name):
        return next(
            load
            for load in self.balancer._current_instance_loads()
            if load.instance.id == name
        )

    def start_request(self, name):
        load = self.load(name)
        load.begin()
        return load

    def fail(self, name):
        load = self.start_request(name)
        load.end()
        load.failed()


def test_round_robin_cycles_through_the_instances(clock):
    assert Service(clock, RoundRobin(), *"abc").picks(7) == "abcabca"


@pytest.mark.source_only("counts lines of Python")
def test_pick_does_not_visit_every_instance(clock):
    instances = tuple(Instance(f"{number:04}", "a:80") for number in range(1000))
    balancer = Balancer(lambda: instances, RoundRobin(), Outliers(), clock)
    for _ in range(500):
        balancer.pick()
    assert count_executed_lines(balancer.pick) < 100


def test_round_robin_keeps_its_position_when_the_list_changes(clock):
    service = Service(clock, RoundRobin(), *"abcd")
    assert service.picks(2) == "ab"
    del service.now[0]
    assert service.picks(2) == "cd"
    service.now.insert(0, Instance("a", "a:80"))
    assert service.picks(2) == "ab"


def test_least_requests_policy_picks_the_instance_with_fewest_requests_in_flight(clock):
    service = Service(clock, LeastRequests(), *"abc")
    for name in "aab":
        service.start_request(name)
    assert service.picks(2) == "cc"
    service.start_request("c")
    assert service.picks(4) == "bcbc"
    service.load("a").end()
    service.load("a").end()
    assert service.picks(2) == "aa"


def test_least_requests_policy_spreads_load_evenly(clock):
    service = Service(clock, LeastRequests(), *"abc")
    counts = Counter()
    for _ in range(30):
        name = service.pick()
        service.start_request(name)
        counts[name] += 1
    assert set(counts.values()) == {10}


def test_ejection_time_doubles_with_each_failure(clock):
    service = Service(
        clock,
        RoundRobin(),
        *"ab",
        failures_max=2,
        ejection_seconds=1,
        ejection_seconds_max=3,
    )
    service.fail("a")
    assert service.picks(4) == "abab"
    for seconds in (1, 2, 3, 3):
        service.fail("a")
        assert service.picks(2) == "bb"
        clock.advance(seconds - 0.1)
        assert service.picks(2) == "bb"
        clock.advance(0.1)
        assert service.pick() == "a"
    service.load("a").succeeded()
    service.fail("a")
    assert set(service.picks(4)) == {"a", "b"}


def test_ejected_instance_gets_one_trial_request_at_a_time(clock):
    service = Service(clock, LeastRequests(), *"ab")
    service.fail("a")
    clock.advance(1)
    trial = service.start_request("a")
    assert service.picks(2) == "bb"
    trial.succeeded()
    trial.end()
    assert set(service.picks(2)) == {"a", "b"}


def test_ejected_instance_is_tried_again_if_its_trial_request_ends_without_a_result(
    clock,
):
    service = Service(clock, LeastRequests(), *"ab")
    service.fail("a")
    clock.advance(1)
    service.start_request("a").end()
    assert service.pick() == "a"


def test_concurrent_failures_of_an_instance_do_not_lengthen_its_ejection(clock):
    service = Service(clock, RoundRobin(), *"ab")
    loads = [service.start_request("a") for _ in range(50)]
    for load in loads:
        load.end()
        load.failed()
    clock.advance(1)
    assert "a" in service.picks(2)


def test_all_instances_are_used_when_all_are_ejected(clock):
    service = Service(clock, RoundRobin(), *"ab")
    service.fail("a")
    service.fail("b")
    assert service.picks(4) == "abab"


def test_preferred_instance_is_chosen_only_while_it_is_healthy(clock):
    service = Service(clock, RoundRobin(), *"ab")
    assert service.balancer.pick(preferred="b").instance.id == "b"
    service.fail("b")
    assert service.balancer.pick(preferred="b").instance.id == "a"


def test_request_is_not_retried_on_an_instance_that_it_already_tried(clock):
    service = Service(clock, RoundRobin(), *"ab")
    tried = [service.load("a")]
    assert [service.pick(tried), service.pick(tried)] == ["b", "b"]
    assert service.pick([*tried, service.load("b")]) is None
    assert Service(clock, RoundRobin()).pick() is None


def test_balancer_forgets_an_unregistered_instance_once_its_requests_finish(clock):
    service = Service(clock, RoundRobin(), *"ab")
    busy = service.start_request("a")
    service.fail("b")
    service.now = []
    assert service.pick() is None
    assert list(service.balancer._loads.values()) == [busy]
    busy.end()
    service.now = [Instance("a", "elsewhere:80"), Instance("b", "b:80")]
    assert service.picks(2) == "ab"
    assert len(service.balancer._loads) == 2


@pytest.mark.parametrize(
    "wrong",
    [{"failures_max": 0}, {"ejection_seconds": 0}, {"ejection_seconds_max": 0.5}],
)
def test_invalid_outlier_settings_are_rejected(wrong):
    with pytest.raises(ValueError, match="failures_max must be"):
        Outliers(**wrong)


def test_ejection_time_is_capped_for_huge_failure_counts(clock):
    assert Outliers().seconds(10**9) == 60


def test_picker_sees_new_metadata_and_keeps_the_load_of_the_address(clock):
    service = Service(clock, RoundRobin(), "a")
    service.start_request("a")
    service.now = [Instance("a", "a:80", {"track": "canary"})]
    load = service.balancer.pick()
    assert (load.instance.metadata, load.in_flight) == ({"track": "canary"}, 1)
