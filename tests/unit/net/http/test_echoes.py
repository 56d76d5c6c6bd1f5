"""Tests that responses which echo client input do not block the reactor."""

import json

import pytest

from kvd.store.membership.members import MemberRecord
from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.permissions import Permissions
from tests.support.admission import step_clock
from tests.support.reactor_timing import (
    ITERATION_MAX_MS,
    IterationRunner,
    longest_iteration_ms,
)
from tests.unit.frontend.v2.accounts import HASH, apply_auth_change

KIB = 1 << 10
MIB = 1 << 20
WORST = b"%01%08%3C%F0%9F%98%80"  # expands the most, and forces a wide string


def longest_request_iteration_ms(
    make_port, data: bytes, prepare=lambda _port: None, **options
) -> float:
    """Return the longest reactor iteration, in ms, while a port serves this request."""

    def run(iteration: IterationRunner) -> None:
        port = make_port(**options)
        prepare(port)
        port.cost_seconds = step_clock()
        client = port.connect()
        iteration(lambda: client.send(data))
        iteration(port.member.iterate)
        while port.is_due:
            iteration(port.run_next_call)
        assert client.output.startswith(b"HTTP/1.1 ")

    return longest_iteration_ms(run)


def get(target: bytes, fields: bytes = b"Host: k\r\n") -> bytes:
    return b"GET %b HTTP/1.1\r\n%b\r\n" % (target, fields)


def filled(size: int) -> bytes:
    return WORST * (size // len(WORST))


@pytest.mark.parametrize(
    "target",
    [
        b"/v2/keys/" + filled(190 * KIB),
        b"/v2/keys/a?wait=" + filled(MIB - 100),
        b"/v2/keys/a?prevValue=" + filled(MIB - 100),
        b"/v2/auth/users/" + filled(MIB - 100),
        b"/v2/auth/roles/" + filled(MIB - 100),
        b"/v2/members/" + filled(MIB - 100),
        b"//v2/keys/" + filled(MIB - 100),
        b"/" + filled(MIB - 100),
    ],
    ids=lambda target: target[:20].decode(),
)
def test_error_that_quotes_a_huge_request_url_does_not_block_the_reactor(
    make_port, target
):
    assert longest_request_iteration_ms(make_port, get(target)) < ITERATION_MAX_MS


@pytest.mark.parametrize("letter", [b"a", b"\xff", b"'", b"\\"])
def test_error_that_echoes_a_huge_host_does_not_block_the_reactor(make_port, letter):
    data = get(b"/version", b"Host: " + letter * (MIB - 200) + b"\r\n")
    assert (
        longest_request_iteration_ms(make_port, data, host_whitelist=("k",))
        < ITERATION_MAX_MS
    )


def test_listing_huge_member_records_does_not_block_the_reactor(make_port):
    def add(port) -> None:
        url = "http://" + "<" * 8000
        port.cluster._members = {
            number: MemberRecord(number, "\x01" * KIB, (url,) * 8, (url,) * 8)
            for number in range(1, 8)
        }

    for target in (b"/v2/members", b"/v2/machines"):
        assert (
            longest_request_iteration_ms(make_port, get(target), add) < ITERATION_MAX_MS
        )


def test_huge_member_list_is_rendered_over_several_iterations(make_port):
    port = make_port()
    port.cost_seconds = step_clock()
    urls = ("http://" + "<" * 8000,) * 8
    port.cluster._members = {
        number: MemberRecord(number, "m", urls, urls) for number in range(1, 8)
    }
    client = port.connect()
    client.send(b"GET /v2/members HTTP/1.0\r\n\r\n")
    output = client.output
    assert output.count(b'"id"') < 7
    while port.is_due:
        port.run_next_call()
    output += client.output
    members = json.loads(output.partition(b"\r\n\r\n")[2])["members"]
    assert [tuple(member["peerURLs"]) for member in members] == [urls] * 7


@pytest.mark.slow
def test_listing_huge_users_and_roles_does_not_block_the_reactor(make_port):
    """Each role and user is as large as the limits allow."""
    patterns = tuple(f"/{'<' * 90}{number}" for number in range(5000))

    def add(port) -> None:
        for number in range(5):
            apply_auth_change(
                port, PutRole(f"r{number}", Permissions(patterns, patterns))
            )
            roles = tuple(f"r{item}" for item in range(number + 1))
            apply_auth_change(port, PutUser(f"u{number}", HASH, roles=roles))

    for target in (b"/v2/auth/roles", b"/v2/auth/users", b"/v2/auth/users/u4"):
        assert (
            longest_request_iteration_ms(make_port, get(target), add) < ITERATION_MAX_MS
        )
