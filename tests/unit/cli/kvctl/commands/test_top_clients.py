"""The table of clients in ``kvctl top``."""

import json
from types import SimpleNamespace

import pytest

from kvd.cli.kvctl.commands.top_clients import SORT_KEYS, ClientUsageCollector
from kvd.cli.kvctl.connection.transport import EndpointResponse
from kvd.health.survey import Survey
from tests.unit.cli.kvctl.conftest import run_kvctl
from tests.unit.cli.kvctl.observations import healthy_observation

RANKED = ("cpu", "memory_bytes", "requests_per_second", "watchers", "written_bytes")
IDLE = dict.fromkeys((*RANKED, "connections", "throttled", "shed"), 0)


def survey(responses, *, sort="cpu", auth=None, given=(), uptime=None):
    """Return the lines for members with these responses, and who got credentials."""
    trusted = []

    def send(endpoint, request, _deadline):
        if not request.anonymous:
            trusted.append(endpoint.host)
        status, clients = responses[endpoint.host.removeprefix("given-")]
        body = json.dumps({"clients": clients, "uptime_seconds": uptime}).encode()
        return EndpointResponse(endpoint.url, status, {}, body)

    found = Survey(
        [healthy_observation(name) for name in responses],
        given_endpoints={f"a{name}": f"http://given-{name}:1" for name in given},
    )
    cluster = SimpleNamespace(
        transport=SimpleNamespace(send=send, auth=auth), deadline=lambda: None
    )
    jobs = SimpleNamespace(map=lambda function, items: list(map(function, items)))
    return ClientUsageCollector(cluster, jobs, sort).table_lines(found), trusted


@pytest.mark.parametrize(("sort", "field"), list(zip(SORT_KEYS, RANKED, strict=True)))
def test_top_ranks_the_clients_of_all_members_by_the_chosen_resource(sort, field):
    clients = [{**IDLE, "name": name, name: 2} for name in RANKED]
    lines, _ = survey({"m1": (200, clients[:2]), "m2": (200, clients[2:])}, sort=sort)
    assert len(lines) == 6
    assert lines[1].split()[0] == field


def test_top_sums_a_client_over_the_members_and_says_since_when():
    spread = {**IDLE, "name": "spread", "written_bytes": 2000}
    local = {**IDLE, "name": "local", "written_bytes": 3000}
    responses = {"m1": (200, [local, spread]), "m2": (200, [spread])}
    (_, first, second, period), _ = survey(responses, sort="written", uptime=3725.2)
    assert first.split()[:2] == ["spread", "m1,m2"]
    assert "4 kB" in first
    assert second.split()[:2] == ["local", "m1"]
    assert period.endswith("started: m1 1:02:05 ago, m2 1:02:05 ago.")


def test_top_explains_the_row_of_the_members_own_work():
    (_, line), _ = survey({"m1": (200, [{**IDLE, "name": "member"}])})
    assert line.startswith("(background work)")


def test_top_formats_a_client_and_escapes_its_name():
    client = {**IDLE, "name": "\x1b[2J", "cpu": 0.5, "memory_bytes": 2048, "shed": 3}
    (_, line), _ = survey({"m1": (200, [client])})
    assert "\x1b" not in line
    assert " ".join(line.split()[1:]) == "m1 50.0% 2 kB 0.0 0 0 bytes 0 0 3"


def test_top_omits_the_client_table_for_etcd_and_reports_malformed_client_data():
    assert survey({"m1": (404, None)})[0] == []
    for clients in (None, [{}], [{**IDLE, "name": "a", "cpu": "much"}]):
        (note,), _ = survey({"m1": (200, clients)})
        assert note.startswith("m1 did not list its clients")


def test_top_sends_a_password_only_to_endpoints_that_the_user_specified():
    responses = {"m1": (200, []), "m2": (401, None)}
    lines, trusted = survey(responses, auth=("root", "secret"), given=["m1"])
    assert trusted == ["given-m1"]
    assert lines == ["To list the clients of m2, add its URL to --endpoints."]
    (note,), _ = survey({"m1": (401, None), "m2": (401, None)})
    assert "--user" in note


def test_top_rejects_an_unknown_sort_key():
    result = run_kvctl("top", "--sort", "disk")
    assert result.err == f"Error: --sort must be one of {', '.join(SORT_KEYS)}\n"
