"""Tests for evicting connections when a port reaches its connection limit."""

from __future__ import annotations

import pytest

from kvd.net.http.connection_limit import CANDIDATES_MAX
from kvd.net.http.port import REJECTIONS_MAX

GET = "GET /version HTTP/1.1\r\nHost: k\r\n\r\n"
WATCH = "GET /v2/keys/a?wait=true&stream=true HTTP/1.1\r\nHost: k\r\n\r\n"


def ends(clients) -> list[str]:
    return [client.end for client in clients]


def test_an_address_with_all_connections_makes_room_for_others(make_port):
    port = make_port(connections_max=4)
    greedy = [port.connect("a").send(WATCH) for _ in range(4)]
    assert all(client.output for client in greedy)
    assert port.connect("a").output.startswith(b"HTTP/1.1 503 ")
    others = [port.connect("b"), port.connect("b")]
    assert ends(greedy) == ["closed", "closed", "open", "open"]
    assert greedy[0].output == b"0\r\n\r\n"  # the client will resume from an index
    assert all(client.send(GET).output for client in others)
    # Both addresses now have the same number of connections.
    assert port.connect("b").output.startswith(b"HTTP/1.1 503 ")
    assert len(port.site.connections) == 4
    for client in (*greedy, *others):
        client.lose()
    assert not port.site.connections
    assert not port.site._by_address._by_address


def test_many_addresses_with_one_connection_each_lose_none(make_port):
    port = make_port(connections_max=3)
    clients = [port.connect(address) for address in "abc"]
    assert port.connect("d").output.startswith(b"HTTP/1.1 503 ")
    assert ends(clients) == ["open"] * 3


def test_busy_connections_are_spared_for_idle_ones(make_port):
    port = make_port(connections_max=3)
    busy, idle, also_busy = (port.connect("a") for _ in range(3))
    busy.send(GET)
    also_busy.send(GET)
    assert port.connect("b").end == "open"
    assert ends([busy, idle, also_busy]) == ["open", "closed", "open"]


def test_where_all_were_at_work_one_goes_all_the_same(make_port):
    port = make_port(connections_max=3)
    clients = [port.connect("a").send(GET) for _ in range(3)]
    assert port.connect("b").end == "open"
    assert ends(clients) == ["closed", "open", "open"]


PUT = (
    "PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n"
    "Content-Type: application/x-www-form-urlencoded\r\n"
    "Content-Length: 7\r\n\r\nvalue="
)


def test_what_is_being_answered_is_never_cut_off(make_port):
    port = make_port(connections_max=2)
    clients = [port.connect("a").send(PUT + "1") for _ in range(2)]
    other = port.connect("b").send(GET)
    assert other.output.startswith(b"HTTP/1.1 200 ")
    assert ends(clients) == ["open"] * 2
    port.settle()
    assert all(client.output.startswith(b"HTTP/1.1 20") for client in clients)
    assert ends(clients) == ["closed", "open"]


@pytest.mark.parametrize("begun", [PUT, GET[:20]])
def test_requests_without_an_end_keep_nobody_out(make_port, begun):
    port = make_port(connections_max=3)
    clients = [port.connect("a").send(begun) for _ in range(2)]
    idle = port.connect("a")
    assert port.connect("b").end == "open"
    assert ends([*clients, idle]) == ["open", "open", "closed"]
    idle.lose()
    port = make_port(connections_max=3)
    clients = [port.connect("a").send(begun) for _ in range(3)]
    assert port.connect("b").end == "open"
    assert ends(clients) == ["closed", "open", "open"]


def test_new_connections_of_one_address_keep_nobody_out(make_port):
    # Each extra connection gets a 503, and may stay open for a while.
    port = make_port(connections_max=4)
    clients = [port.connect("a") for _ in range(4 + REJECTIONS_MAX)]
    other = port.connect("b").send(GET)
    assert other.output.startswith(b"HTTP/1.1 200 ")
    assert ends(clients[:4]) == ["aborted", "open", "open", "open"]


def test_answers_that_are_not_taken_keep_nobody_out(make_port):
    port = make_port(connections_max=3 * REJECTIONS_MAX)
    clients = [port.connect("a").send(PUT + "1") for _ in range(3 * REJECTIONS_MAX)]
    for client in clients:
        client.protocol.pauseProducing()
    others = [port.connect("b") for _ in range(REJECTIONS_MAX + 2)]
    assert ends(others) == ["open"] * len(others)
    assert ends(clients).count("aborted") == 2


def test_only_some_are_looked_at(make_port):
    port = make_port(connections_max=3 * CANDIDATES_MAX)
    clients = [port.connect("a").send(GET) for _ in range(3 * CANDIDATES_MAX)]
    assert port.connect("b").end == "open"
    assert ends(clients).count("closed") == 1


def test_those_that_are_answered_do_not_hide_the_others(make_port):
    port = make_port(connections_max=2 * CANDIDATES_MAX)
    clients = [port.connect("a").send(PUT + "1") for _ in range(CANDIDATES_MAX)]
    clients += [port.connect("a") for _ in range(CANDIDATES_MAX)]
    for _ in range(2):
        assert port.connect("b").end == "open"
    assert "closed" in ends(clients[CANDIDATES_MAX:])
