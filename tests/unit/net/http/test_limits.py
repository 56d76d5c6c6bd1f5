"""Tests that each client-visible limit behaves as the documentation describes."""

import re
from collections.abc import Callable

import pytest

from kvd.config.options import OPTIONS
from kvd.errors import UnavailableReason
from kvd.net.http.base_port import REJECTIONS_MAX
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
HOST = "Host: kvd\r\n"
GET = f"GET /version HTTP/1.1\r\n{HOST}\r\n"
WATCH = f"GET /v2/keys/a?wait=true HTTP/1.1\r\n{HOST}\r\n"


def form_of(length: int) -> str:
    return f"PUT /v2/keys/a HTTP/1.1\r\n{HOST}{FORM}Content-Length: {length}\r\n\r\n"


def get(target: str, headers: str = "") -> str:
    return f"GET {target} HTTP/1.1\r\n{HOST}{headers}\r\n"


def output_after(seconds: int, data: str) -> Callable:
    def reach(port):
        client = port.connect().send(data)
        assert client.output == b""
        port.clock.pump([1] * seconds)
        return client.output, client.end

    return reach


def one_more_connection(port):
    held = port.connect()
    assert held.end == "open"
    client = port.connect()
    return client.output, client.end


def one_more_watcher(port):
    held = port.connect().send(WATCH)
    assert held.output.startswith(b"HTTP/1.1 200 ")
    return port.fetch(WATCH)


def too_many_requests(port):
    """Make the member reject a proposal as overloaded. See tests/unit/replica/node."""
    reason = UnavailableReason.TOO_MANY_REQUESTS
    port.member.reject_requests(reason)
    return port.fetch(form_of(7) + "value=1")


@pytest.mark.parametrize(("levels", "is_too_deep"), [(64, False), (65, True)])
def test_json_body_may_have_64_levels(port, levels, is_too_deep):
    body = '{"a":' * levels + "1" + "}" * levels
    output, _ = port.fetch(
        f"PUT /v2/members/1f HTTP/1.1\r\n{HOST}Content-Type: application/json\r\n"
        f"Content-Length: {len(body)}\r\n\r\n{body}"
    )
    assert (b"depth" in output or b"nest" in output) == is_too_deep


def too_many_passwords(port):
    enable_auth(port)
    for number in range(4):  # two password checks run concurrently
        field = f"{basic_auth_header('ann', str(number))}\r\n"
        client = port.connect().send(get("/v2/keys/a?quorum=false", field))
    return client.output, client.end


# Maps each option to its value, a function that hits the limit, and the expected text.
REACHED = {
    "max-v2-request-bytes": (
        1024,
        lambda port: port.fetch(form_of(1025)),
        "POST too large",
    ),
    "path-depth-max": (
        3,
        lambda port: port.fetch(get("/v2/keys/a/b/c/d")),
        "path has more components than path-depth-max=3",
    ),
    "path-bytes-max": (
        64,
        lambda port: port.fetch(get(f"/v2/keys/{'x' * 64}")),
        "path is longer than path-bytes-max=64",
    ),
    "header-timeout": (5000, output_after(7, GET[:-2]), "Timeout"),
    "body-timeout": (5000, output_after(7, form_of(1)), "Timeout"),
    "connections-max": (1, one_more_connection, "too many connections"),
    "watchers-max": (1, one_more_watcher, "etcdserver: too many watchers"),
    "proposals-pending-max": (1, too_many_requests, "etcdserver: too many requests"),
    "outbox-bytes-max": (1 << 20, too_many_requests, "etcdserver: too many requests"),
    "auth-checks-waiting-max": (
        1,
        too_many_passwords,
        "etcdserver: too many requests",
    ),
}
STATUS = re.compile(r"(\d{3})(?: with code (\d+))?\b")
DESCRIBED = [option for option in OPTIONS if STATUS.match(option.reached)]


def test_every_limit_option_with_documented_behavior_is_covered_by_a_test():
    assert {option.name for option in DESCRIBED} == set(REACHED)


@pytest.mark.parametrize("option", DESCRIBED, ids=lambda option: option.name)
def test_response_to_exceeding_a_limit_matches_the_documentation(make_port, option):
    value, reach, words = REACHED[option.name]
    output, end = reach(make_port(**{option.config_field: value}))
    status, code = STATUS.match(option.reached).groups()
    assert output.startswith(f"HTTP/1.1 {status} ".encode())
    if code:
        assert f'"errorCode":{code},'.encode() in output
    assert words.encode() in output
    assert (end != "open") == ("the connection is closed" in option.reached)


# -- keys ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("method", "query"),
    [
        ("GET", ""),
        ("GET", "?wait=true"),
        ("GET", "?quorum=true"),
        ("HEAD", ""),
        ("PUT", ""),
        ("POST", ""),
        ("DELETE", ""),
    ],
)
def test_too_deeply_nested_key_is_rejected_for_every_http_method(
    make_port, method, query
):
    port = make_port(path_depth_max=3)
    assert port.request(method, f"/v2/keys/a/b/c/d{query}").status == 400
    assert port.request(method, f"/v2/keys/a/b/c/d/{query}").status == 400
    assert not port.member.proposals
    assert not port.v2.stats.watchers


def test_key_within_the_length_and_depth_limits_is_accepted(make_port):
    port = make_port(path_depth_max=3, path_bytes_max=64)
    assert port.request("PUT", "/v2/keys/a/b/c/", "value=1").status == 201
    assert port.request("PUT", f"/v2/keys/{'x' * 63}", "value=1").status == 201


def test_key_length_limit_counts_bytes_not_characters(make_port):
    port = make_port(path_bytes_max=64)
    fits, does_not = "%c3%a9" * 31, "%c3%a9" * 32
    assert port.request("PUT", f"/v2/keys/{fits}", "value=1").status == 201
    assert port.request("PUT", f"/v2/keys/{does_not}", "value=1").status == 400
    assert port.request("GET", f"/v2/keys/{'%ff' * 63}").status == 404
    assert port.request("GET", f"/v2/keys/{'%ff' * 64}").status == 400


def test_etcd_validation_errors_take_precedence_over_key_limits(make_port):
    port = make_port(path_depth_max=1)
    assert b'"errorCode":202' in port.request("GET", "/v2/keys/a/b?ttl=x").body
    assert port.request("PATCH", "/v2/keys/a/b").status == 405


def test_default_limits_allow_very_deep_and_very_long_keys(port):
    for key in ("/a" * 3000, "/" + "x" * 60_000):
        assert port.request("PUT", f"/v2/keys{key}", "value=1").status == 201
        assert port.request("GET", f"/v2/keys{key}").status == 200


def test_existing_key_beyond_depth_limit_can_be_read_and_deleted(make_port):
    port = make_port()
    assert port.request("PUT", f"/v2/keys{'/a' * 10}", "value=1").status == 201
    port.site._keys._paths = make_port(path_depth_max=3).site._keys._paths
    response = port.request("GET", "/v2/keys/a?recursive=true")
    assert response.body.count(b'"dir":true') == 9
    assert port.request("DELETE", "/v2/keys/a?recursive=true").status == 200


# -- idle connections ----------------------------------------------------------------


def test_idle_connection_has_no_timeout_by_default(port):
    client = port.connect().send(GET)
    port.clock.pump([3600] * 48)
    assert client.end == "open"


def test_idle_timeout_closes_connection_without_a_response(make_port):
    port = make_port(idle_timeout=10_000)
    silent, once = port.connect(), port.connect()
    port.clock.pump([1] * 6)
    assert once.send(GET).output
    port.clock.pump([1] * 6)
    assert (silent.end, silent.output) == ("closed", b"")
    assert once.end == "open"
    once.send(GET)
    port.clock.pump([1] * 9)
    assert once.end == "open"
    assert once.output
    port.clock.pump([1] * 3)
    assert (once.end, once.output) == ("closed", b"")
    for client in (silent, once):
        client.lose()
    assert not port.site.connections
    assert not port.site.deadlines
    assert not port.site._idle


def test_idle_timeout_does_not_apply_to_a_watch(make_port):
    port = make_port(idle_timeout=10_000)
    client = port.connect().send(WATCH)
    assert client.output
    port.clock.pump([1] * 60)
    assert client.end == "open"
    port.request("PUT", "/v2/keys/a", "value=1")
    assert b'"value":"1"' in client.output
    port.clock.pump([1] * 12)
    assert client.end == "closed"


def test_idle_timeout_does_not_apply_to_a_slow_request(make_port):
    port = make_port(idle_timeout=10_000)
    client = port.connect().send(form_of(7) + "value=1")
    port.clock.pump([1] * 60)
    assert client.end == "open"
    port.member.iterate()
    assert client.output


def test_header_timeout_starts_at_the_first_byte(make_port):
    port = make_port(idle_timeout=10_000, header_timeout=30_000)
    client = port.connect()
    port.clock.pump([1] * 5)
    client.send(GET[:10])
    port.clock.pump([1] * 25)
    assert client.end == "open"
    port.clock.pump([1] * 10)
    assert client.output.startswith(b"HTTP/1.1 408")


def test_idle_timeout_does_not_apply_while_the_member_is_still_starting(make_port):
    port = make_port(is_open=False, idle_timeout=10_000)
    client = port.connect().send(GET)
    port.clock.pump([1] * 60)
    assert client.end == "open"
    port.site.start_serving()
    assert client.output
    port.clock.pump([1] * 12)
    assert client.end == "closed"


# -- watchers per connection -----------------------------------------------------------


def test_connection_holds_at_most_one_v2_watcher_at_a_time(port, read):
    """Requests pipelined behind a watch are not parsed until it ends."""
    client = port.connect().send(WATCH * 100)
    assert len(read(client.output)) == 1
    assert port.v2.stats.watchers == 1
    for number in range(3):
        port.request("PUT", "/v2/keys/a", f"value={number}")
        assert port.v2.stats.watchers == 1
        assert client.output.count(b"HTTP/1.1 200 OK") == 1
    client.lose()
    assert port.v2.stats.watchers == 0


def test_pipelined_input_buffered_during_a_watch_is_limited_in_size(port):
    client = port.connect().send(WATCH)
    client.send(WATCH * 300)
    assert len(WATCH) * 300 < 16 << 10
    assert client.wire.reading
    client.send(WATCH * 300)
    assert not client.wire.reading
    assert port.v2.stats.watchers == 1


# -- fixed limits ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("method", "target", "most"),
    [
        ("POST", "/v2/members", 64 << 10),
        ("PUT", "/v2/members/1f", 64 << 10),
        ("PUT", "/v2/auth/users/root", 1 << 20),
        ("PUT", "/v2/auth/roles/r", 1 << 20),
    ],
)
def test_oversized_json_body_gets_413(port, method, target, most):
    head = (
        f"{method} {target} HTTP/1.1\r\n{HOST}Content-Type: application/json\r\n"
        "Content-Length: {}\r\n\r\n"
    )
    output, end = port.fetch(head.format(most + 1))
    assert output.startswith(b"HTTP/1.1 413 ")
    assert output.endswith(b'{"message":"request body too large"}')
    assert end == "half"
    client = port.connect().send(head.format(most))
    assert client.output == b""
    assert client.end == "open"


@pytest.mark.parametrize(("possible", "expected"), [(2, 2), (3, 3), (4, 3)])
def test_connection_limit_is_the_lower_of_the_configured_and_file_descriptor_limits(
    make_port, possible, expected
):
    port = make_port(connections_max=3)
    port.site.limit_connections(possible)
    assert port.site.connections_max == expected
    for _ in range(expected):
        assert port.connect().output == b""
    assert b"too many connections" in port.connect().output


def is_dropped(client) -> bool:
    outcome = client.end, client.output
    client.lose()
    return outcome == ("aborted", b"")


def test_excess_connections_are_dropped_once_too_many_503_responses_are_pending(
    make_port,
):
    # Otherwise anyone who can connect could use up the process's file descriptors.
    port = make_port(connections_max=1)
    held = port.connect()
    notified = [port.connect() for _ in range(REJECTIONS_MAX)]
    assert all(b"too many connections" in rejected.output for rejected in notified)
    assert is_dropped(port.connect())
    notified[0].lose()
    assert b"too many connections" in port.connect().output
    assert is_dropped(port.connect())
    assert held.end == "open"


def test_low_file_descriptor_limit_allows_fewer_pending_503_responses(
    make_port,
):
    port = make_port()
    port.site.limit_connections(16)
    notified = [port.connect() for _ in range(16 + 4)][16:]
    assert all(b"too many connections" in rejected.output for rejected in notified)
    assert is_dropped(port.connect())
