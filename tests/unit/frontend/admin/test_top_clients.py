"""The ranking of a member's heaviest clients, and who may see it."""

import pytest
from twisted.internet.task import Clock

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.frontend.admin.top_clients import ROWS_MAX, TopClients
from kvd.net.admission.control import AdmissionControl
from kvd.testing import InMemoryMember
from tests.unit.features.backup.routes_helpers import enable_v2_auth, enable_v3_auth


class Ranking:
    def __init__(self):
        self.clock = Clock()
        self.admission = AdmissionControl(
            self.clock, AfterReading(self.clock), Config()
        )
        self.top = TopClients(self.admission, self.clock)

    def report(self):
        steps = self.top.report()
        while True:
            try:
                next(steps)
            except StopIteration as end:
                return end.value


def test_client_request_rates_are_computed_relative_to_an_earlier_report():
    ranking = Ranking()
    flow = ranking.admission.track_connection("10.0.0.1")
    flow.cpu_seconds, flow.requests = 100.0, 1000
    assert ranking.report() == {"seconds": None, "clients": [], "uptime_seconds": 0}
    for requests in (40, 8):
        ranking.clock.advance(4)
        flow.cpu_seconds += 1
        flow.requests += requests
        (row,) = ranking.report()["clients"]
        assert (row["cpu"], row["requests_per_second"]) == (0.25, requests / 4)
    ranking.clock.advance(0.001)  # a second viewer does not shrink the window
    assert ranking.report()["seconds"] == pytest.approx(4.001)
    ranking.clock.advance(3600)
    assert ranking.report()["seconds"] is None


def test_report_includes_the_top_consumer_of_each_resource_among_many_clients():
    ranking = Ranking()
    ranking.report()
    flows = [ranking.admission.track_connection(f"host{n}") for n in range(1000)]
    for number, flow in enumerate(flows):
        flow.cpu_seconds = number / 1000
    flows[1].watchers, flows[300].requests = 5, 7
    flows[600].add_reserved_bytes(9)
    ranking.clock.advance(1)
    names = [row["name"] for row in ranking.report()["clients"]]
    expected = [*range(999, 999 - ROWS_MAX, -1), 600, 300, 1]
    assert names == [f"address host{number}" for number in expected]


def test_concurrent_request_for_the_top_clients_report_gets_an_empty_list():
    ranking = Ranking()
    for number in range(500):
        ranking.admission.track_connection(f"host{number}").watchers = 1
    unfinished = ranking.top.report()
    next(unfinished)
    assert not ranking.report()["clients"]
    del unfinished
    assert len(ranking.report()["clients"]) == ROWS_MAX


@pytest.mark.parametrize(
    ("enable", "root"), [(enable_v2_auth, "root:v2"), (enable_v3_auth, "root:v3")]
)
def test_only_root_may_list_clients_if_v2_or_v3_auth_is_enabled(enable, root):
    def status(user):
        auth = user and tuple(user.split(":"))
        request = member.http.get(f"{member.url}/debug/clients", auth=auth)
        return member.result_of(request).code

    with InMemoryMember() as member:
        assert status(None) == 200
        enable(member)
        users = (None, "ann:v2", "ann:v3", "root:v2", "root:v3")
        assert {user: status(user) for user in users} == {
            user: 200 if user == root else 401 for user in users
        }
