"""Tests for evicting connections when a port reaches its connection limit."""

import pytest

from kvd.net.admission.scheduler import QUANTUM_SECONDS
from kvd.net.http.base_port import REJECTIONS_MAX
from kvd.net.http.connection_limit import CANDIDATES_MAX, SKIPS_PER_SECOND
from kvd.net.http.exchange import ClientIdentity
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth

GET = "GET /version HTTP/1.1\r\nHost: k\r\n\r\n"
WATCH = "GET /v2/keys/a?wait=true&stream=true HTTP/1.1\r\nHost: k\r\n\r\n"


def ends(clients) -> list[str]:
    return [client.end for client in clients]


def test_address_using_every_connection_slot_is_evicted_to_admit_other_addresses(
    make_port,
):
    port = make_port(connections_max=4)
    greedy = [port.connect("a").send(WATCH) for _ in range(4)]
    assert all(client.output for client in greedy)
    others = [port.connect("b"), port.connect("b")]
    assert ends(greedy) == ["open", "open", "closed", "closed"]
    assert greedy[3].output == b"0\r\n\r\n"  # the client will resume from an index
    assert all(client.send(GET).output for client in others)
    # Both addresses now have the same number of connections.
    assert port.connect("b").output.startswith(b"HTTP/1.1 503 ")
    assert len(port.site.connections) == 4
    for client in (*greedy, *others):
        client.lose()
    assert not port.site.connections
    assert not port.site._by_principal._owners


@pytest.mark.parametrize("addresses", ["aaaa", "bcde"], ids=["balancer", "fleet"])
def test_watches_at_the_limit_make_way_for_a_health_check(make_port, addresses):
    port = make_port(connections_max=4)
    watches = [port.connect(address).send(WATCH) for address in addresses]
    assert port.connect("a").send(GET).output.startswith(b"HTTP/1.1 200 ")
    assert ends(watches) == ["open", "open", "open", "closed"]


def test_client_with_a_connection_does_not_displace_the_watches_of_others(make_port):
    port = make_port(connections_max=3)
    clients = [port.connect("a").send(WATCH), port.connect("b").send(WATCH)]
    clients.append(port.connect("c"))
    assert port.connect("c").output.startswith(b"HTTP/1.1 503 ")
    assert ends(clients) == ["open"] * 3


def renewing(client):
    client.send(GET).protocol.flow.renews_until = float("inf")
    return client


@pytest.mark.parametrize(
    "use", [renewing, lambda client: client.send(PUT + "1")], ids=["renewal", "write"]
)
def test_watch_behind_many_connections_in_use_makes_way_at_once(make_port, use):
    port = make_port(connections_max=2 * CANDIDATES_MAX + 1)
    watch = port.connect("a").send(WATCH)
    for _ in range(2 * CANDIDATES_MAX):
        use(port.connect("a"))
    assert (port.connect("a").end, watch.end) == ("open", "closed")


def test_search_passes_over_a_bounded_number_of_connections_per_second(make_port):
    count = 5 * CANDIDATES_MAX
    port = make_port(connections_max=count)
    clients = [renewing(port.connect("a")) for _ in range(count)]
    for _ in range(SKIPS_PER_SECOND // count):
        port.connect("a").lose()
    watch = clients[count // 2].send(WATCH)
    watch.protocol.flow.renews_until = 0.0
    assert port.connect("a").output.startswith(b"HTTP/1.1 503 ")
    port.clock.rightNow += 1
    assert (port.connect("a").end, watch.end) == ("open", "closed")


@pytest.mark.parametrize(("count", "lost"), [(10, 0), (150, CANDIDATES_MAX // 2 + 1)])
@pytest.mark.parametrize("has_auth", [False, True])
def test_leak_ends_a_bounded_number_of_watches(make_port, has_auth, count, lost):
    port = make_port(connections_max=150)
    if has_auth:
        enable_auth(port)

    def connect():
        client = port.connect("a")
        return log_in(port, client) if has_auth else client.send(GET)

    watch = f"{WATCH[:-2]}{basic_auth_header('ann')}\r\n\r\n"
    watches = [connect().send(watch) for _ in range(count)]
    port.settle()
    for _ in range(200):
        connect()
    assert ends(watches) == ["open"] * (count - lost) + ["closed"] * lost


def test_other_clients_displace_a_leak_instead_of_its_older_watches(make_port):
    port = make_port(connections_max=30)
    watches = [port.connect("a").send(WATCH) for _ in range(5)]
    for _ in range(25):
        port.connect("a").send(GET)
    others = [port.connect("b") for _ in range(10)]
    assert ends(watches + others) == ["open"] * 15


def test_evictions_and_rejections_are_logged_once_a_minute(make_port, log_lines):
    port = make_port(connections_max=1)
    port.connect("a").send(WATCH)
    for _ in range(5):
        port.connect("a")
    port.clock.rightNow += 60
    port.connect("b")
    first, second = (line for line in log_lines if "at connections-max" in line)
    assert "rejecting requests of address a" in first
    assert "rejecting requests of address b" in second
    assert port.admission.events["rejected"] == 6


def test_surplus_watchers_displace_only_each_other(make_port):
    port = make_port(connections_max=100)
    watches = [port.connect("a").send(WATCH) for _ in range(300)]
    assert ends(watches[:99]) == ["open"] * 99


def test_flood_of_silent_connections_ends_a_bounded_number_of_watches(make_port):
    port = make_port(connections_max=2 * CANDIDATES_MAX)
    watches = [port.connect("a").send(WATCH) for _ in range(2 * CANDIDATES_MAX)]
    for _ in range(2 * CANDIDATES_MAX):
        port.connect("a")
    is_open = [end == "open" for end in ends(watches)]
    assert is_open == [True] * CANDIDATES_MAX + [False] * CANDIDATES_MAX


def test_address_with_a_single_connection_is_never_evicted(make_port):
    port = make_port(connections_max=3)
    clients = [port.connect(address) for address in "abc"]
    assert port.connect("d").output.startswith(b"HTTP/1.1 503 ")
    assert ends(clients) == ["open"] * 3


def test_idle_connections_are_evicted_before_busy_ones(make_port):
    port = make_port(connections_max=3)
    busy, idle, also_busy = (port.connect("a") for _ in range(3))
    busy.send(GET)
    also_busy.send(GET)
    assert port.connect("b").end == "open"
    assert ends([busy, idle, also_busy]) == ["open", "closed", "open"]


def test_oldest_connection_is_evicted_if_all_were_recently_active(make_port):
    port = make_port(connections_max=3)
    clients = [port.connect("a").send(GET) for _ in range(3)]
    assert port.connect("b").end == "open"
    assert ends(clients) == ["closed", "open", "open"]


PUT = (
    "PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n"
    "Content-Type: application/x-www-form-urlencoded\r\n"
    "Content-Length: 7\r\n\r\nvalue="
)


def test_evicted_connection_still_gets_its_pending_response(make_port):
    port = make_port(connections_max=2)
    clients = [port.connect("a").send(PUT + "1") for _ in range(2)]
    other = port.connect("b").send(GET)
    assert other.output.startswith(b"HTTP/1.1 200 ")
    assert ends(clients) == ["open"] * 2
    port.settle()
    assert all(client.output.startswith(b"HTTP/1.1 20") for client in clients)
    assert ends(clients) == ["closed", "open"]


@pytest.mark.parametrize("started", [PUT, GET[:20]])
def test_incomplete_requests_cannot_hold_all_connection_slots(make_port, started):
    port = make_port(connections_max=3)
    clients = [port.connect("a").send(started) for _ in range(2)]
    idle = port.connect("a")
    assert port.connect("b").end == "open"
    assert ends([*clients, idle]) == ["open", "open", "closed"]
    idle.lose()
    port = make_port(connections_max=3)
    clients = [port.connect("a").send(started) for _ in range(3)]
    assert port.connect("b").end == "open"
    assert ends(clients) == ["closed", "open", "open"]


def test_connection_flood_from_one_address_does_not_block_others(make_port):
    # Each extra connection gets a 503, and may stay open for a while.
    port = make_port(connections_max=4)
    clients = [port.connect("a") for _ in range(4 + REJECTIONS_MAX)]
    other = port.connect("b").send(GET)
    assert other.output.startswith(b"HTTP/1.1 200 ")
    assert ends(clients[:4]) == ["aborted", "open", "open", "open"]


def test_clients_that_read_no_responses_cannot_hold_all_connection_slots(make_port):
    port = make_port(connections_max=3 * REJECTIONS_MAX)
    clients = [port.connect("a").send(PUT + "1") for _ in range(3 * REJECTIONS_MAX)]
    for client in clients:
        client.protocol.pauseProducing()
    others = [port.connect("b") for _ in range(REJECTIONS_MAX + 2)]
    assert ends(others) == ["open"] * len(others)
    assert ends(clients).count("aborted") == 2


def test_eviction_examines_a_bounded_number_of_connections(make_port):
    port = make_port(connections_max=3 * CANDIDATES_MAX)
    clients = [port.connect("a").send(GET) for _ in range(3 * CANDIDATES_MAX)]
    assert port.connect("b").end == "open"
    assert ends(clients).count("closed") == 1


def test_idle_connection_is_chosen_for_eviction_even_among_many_busy_ones(make_port):
    port = make_port(connections_max=2 * CANDIDATES_MAX)
    clients = [port.connect("a").send(PUT + "1") for _ in range(CANDIDATES_MAX)]
    clients += [port.connect("a") for _ in range(CANDIDATES_MAX)]
    for _ in range(2):
        assert port.connect("b").end == "open"
    assert "closed" in ends(clients[CANDIDATES_MAX:])


def log_in(port, client, user: str = "ann"):
    client.send(
        f"GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n{basic_auth_header(user)}\r\n\r\n"
    )
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 404 ")
    return client


@pytest.mark.parametrize("address", ["10.0.0.{}", "2001:db8::{}", "own"])
def test_unauthenticated_connections_do_not_evict_those_of_a_user(make_port, address):
    port = make_port(connections_max=20)
    enable_auth(port)
    own = [log_in(port, port.connect("own")) for _ in range(10)]
    for number in range(50):
        port.connect(address.format(number))
    assert ends(own) == ["open"] * 10


def test_user_can_open_a_pool_during_a_flood_from_many_addresses(make_port):
    port = make_port(connections_max=300)
    enable_auth(port)
    for number in range(300):
        port.connect(f"early{number}").send(GET[:20])
    pool = [port.connect("own") for _ in range(4)]
    for number in range(100):
        port.connect(f"late{number}")
    assert ends([log_in(port, client) for client in pool]) == ["open"] * 4


def test_user_with_every_connection_cannot_keep_another_from_logging_in(make_port):
    port = make_port(connections_max=4)
    enable_auth(port)
    greedy = [log_in(port, port.connect(address)) for address in "abcd"]
    log_in(port, port.connect("e"), "root")
    assert ends(greedy).count("closed") == 1


def test_host_that_leaks_connections_yields_to_others_with_its_certificate(make_port):
    port = make_port(connections_max=4)
    port.site.add_certificate_names = lambda client, _: ClientIdentity(
        client.address, ("app",)
    )
    clients = [port.connect(address) for address in "abbbc"]
    assert ends(clients) == ["open", "closed", "open", "open", "open"]


def test_addresses_in_one_ipv6_network_share_their_connections(make_port):
    port = make_port(connections_max=6)
    own = [port.connect("a") for _ in range(2)]
    for number in range(10):
        port.connect(f"2001:db8::{number}")
    assert ends(own) == ["open"] * 2


def test_header_timeouts_that_coincide_expire_over_several_iterations(make_port):
    port = make_port(header_timeout=1000)
    clients = [port.connect().send(GET[:20]) for _ in range(10)]
    port.cost_seconds = lambda: -ends(clients).count("open") * QUANTUM_SECONDS
    port.clock.rightNow += 1
    while ends(clients).count("open") == 10:
        port.run_next_call()
    assert ends(clients).count("open") == 9
    clients[-1].send(GET[20:])  # completes while its timeout is queued
    port.settle()
    assert [client.output[9:12] for client in clients] == [b"408"] * 9 + [b"200"]


def test_memory_shortage_disconnects_strangers_and_then_the_largest_client(make_port):
    port = make_port()
    small = [port.connect("a") for _ in range(2)]
    large = [port.connect("b").send(WATCH) for _ in range(5)]
    enable_auth(port)
    stranger = port.connect("c")
    port.site.disconnect_largest_clients(3)
    assert stranger.end == "aborted"
    assert ends(large).count("aborted") == 2
    assert ends(small) == ["open", "open"]
    assert port.site.admission.events["disconnected"] == 3
