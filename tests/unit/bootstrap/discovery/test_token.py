"""The token discovery protocol, from one member's point of view."""

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectError, ConnectionLost
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher

from kvd.bootstrap.discovery.failures import ClusterIsFull, DiscoveryFailed
from kvd.bootstrap.discovery.registry import RegistryV2
from kvd.bootstrap.discovery.token import POLL_SECONDS, TokenDiscovery
from kvd.config import Config
from kvd.config.values import InitialCluster
from tests.unit.bootstrap.discovery.service import (
    URL,
    DiscoveryResponse,
    FakeDiscoveryService,
)

A, B, C, D = (f"{name}=http://10.0.0.{n}:2380" for n, name in enumerate("abcd", 1))


class Member:
    """A member that runs token discovery against the fake service."""

    def __init__(self, service, member_id="a1", value=A, *, again=False, look=False):
        self.clock = service.clock
        self.result = None
        discovery = TokenDiscovery(
            registry=RegistryV2(Config(discovery=URL), service.clock, service),
            clock=service.clock,
            url=URL,
            member_id=member_id,
            value=value,
            parse_members=InitialCluster().parse,
            may_be_registered=again,
        )
        self.joining = Deferred.fromCoroutine(
            discovery.find_members() if look else discovery.join()
        )
        self.joining.addBoth(self.on_result)

    def on_result(self, result):
        self.result = getattr(result, "value", result)

    def pass_seconds(self, seconds):
        for _ in range(int(seconds / 0.5)):
            self.clock.advance(0.5)

    @property
    def text(self):
        self.clock.advance(POLL_SECONDS)
        return InitialCluster().format(self.result)

    @property
    def failure(self):
        self.clock.advance(POLL_SECONDS)
        assert isinstance(self.result, DiscoveryFailed), self.result
        return str(self.result)


@pytest.fixture
def service():
    return FakeDiscoveryService(Clock())


@pytest.fixture
def log_lines():
    lines = []

    def observe(event):
        if str(event.get("log_namespace", "")).startswith("kvd.bootstrap.discovery"):
            lines.append(event["log_format"].format(**event))

    globalLogPublisher.addObserver(observe)
    yield lines
    globalLogPublisher.removeObserver(observe)


def test_registered_members_discover_each_other(service, log_lines):
    one = Member(service, "a1", A)
    two = Member(service, "b2", B)
    assert one.result is two.result is None
    three = Member(service, "c3", C)
    assert one.text == two.text == three.text == f"{A},{B},{C}"
    assert service.keys["b2"][0] == B
    for there in (1, 2):
        missing = 3 - there
        line = (
            f"discovery service {URL}: {there} of 3 members have registered; waiting "
            f"for {missing} more"
        )
        assert line in log_lines
    assert f"registered with the discovery service {URL} as a1" in log_lines
    assert service.clock.getDelayedCalls() == []


def test_member_can_register_several_peer_urls(service):
    service.put("_config/size", "2")
    one = Member(service, value=f"{A},a=http://10.0.1.1:2380")
    Member(service, "b2", B)
    one.pass_seconds(POLL_SECONDS)
    assert dict(one.result) == {
        "a": ("http://10.0.0.1:2380", "http://10.0.1.1:2380"),
        "b": ("http://10.0.0.2:2380",),
    }


def test_discovery_of_a_single_member_cluster_completes_without_waiting(service):
    service.put("_config/size", "1")
    assert Member(service).text == A


def test_cluster_full_error_lists_the_initial_members(service):
    for name, value in zip("abc", (A, B, C), strict=True):
        Member(service, f"{name}1", value)
    late = Member(service, "d4", D)
    assert late.failure == "discovery: cluster is full"
    assert InitialCluster().format(late.result.initial_members) == f"{A},{B},{C}"
    assert "d4" not in service.keys


def test_member_that_registers_just_after_the_cluster_fills_up_is_rejected(service):
    """Two members see one free slot, and the earlier registration wins."""
    service.put("x", "x=http://10.0.0.8:2380")
    service.put("y", "y=http://10.0.0.9:2380")
    before = service.get("")
    service.put("b2", B)
    service.scripted_responses = [None, before]  # the size, then an outdated listing
    late = Member(service)
    assert late.failure == "discovery: cluster is full"
    assert [name for name, _ in late.result.initial_members] == ["x", "y", "b"]


def test_invalid_registrations_still_count_toward_the_discovery_cluster_size(service):
    for name in "xyz":
        service.put(name, "nonsense")
    late = Member(service)
    assert isinstance(late.result, ClusterIsFull)
    assert late.result.initial_members == ()


def test_duplicate_member_id_is_rejected(service):
    Member(service)
    assert Member(service).failure == "discovery: found duplicate id"
    # The queried member of the discovery service does not see the registration yet.
    service.scripted_responses = [
        None,
        service.make_response(200, {"action": "get", "node": {}}),
    ]
    assert Member(service).failure == "discovery: found duplicate id"


def test_interrupted_registration_is_resumed(service):
    Member(service).joining.cancel()
    again = Member(service, again=True)
    Member(service, "b2", B)
    Member(service, "c3", C)
    assert again.text == f"{A},{B},{C}"


def test_retried_registration_is_rejected_if_its_name_or_urls_have_changed(service):
    service.put("a1", B)
    assert Member(service, again=True).failure == "discovery: found duplicate id"


def test_duplicate_member_names_are_rejected(service):
    one = Member(service)
    Member(service, "b2", "a=http://10.0.0.2:2380")
    Member(service, "c3", C)
    assert one.failure == "discovery: found duplicate name"


@pytest.mark.parametrize("value", ["b", "b=", "b=ftp://x:1", "b=http://x", ""])
def test_invalid_url_registered_by_a_peer_is_rejected(service, value):
    service.put("_config/size", "2")
    service.put("b2", value)
    one = Member(service)
    want = "discovery: found duplicate name" if not value else "discovery: invalid URL"
    assert one.failure.startswith(want)


def test_discovery_fails_if_the_token_has_no_cluster_size_key():
    assert (
        Member(FakeDiscoveryService(Clock(), None)).failure
        == "discovery: size key not found"
    )


@pytest.mark.parametrize(
    "size", ["", "three", "0", "-1", "+3", "3.0", "1_0", "101", "9" * 30, "٣", "3 "]
)
def test_cluster_size_must_be_an_integer_within_bounds(size):
    one = Member(FakeDiscoveryService(Clock(), size))
    assert one.failure == (
        "discovery: size key is bad: expected a whole number from 1 to 100, got "
        f'"{size.strip()[:200]}"'
    )


def test_unreachable_service_is_retried_with_backoff(service, log_lines):
    # The delays match etcd's: 2, 4, ..., 256 seconds, then 256 seconds each.
    service.scripted_responses = [ConnectError(string="no route")] * 10
    one = Member(service)
    pauses = [2, 4, 8, 16, 32, 64, 128, 256, 256, 256]
    for number, seconds in enumerate(pauses, start=1):
        assert len(service.requests) == number
        assert log_lines[-1].startswith(f"cannot reach the discovery service at {URL}")
        assert log_lines[-1].endswith(f"no route.; retrying in {seconds} s")
        one.clock.advance(seconds - 0.1)
        assert len(service.requests) == number
        one.clock.advance(0.1)
    assert service.keys["a1"][0] == A


@pytest.mark.parametrize("status", [500, 502, 503])
def test_server_error_from_the_service_is_retried(service, log_lines, status):
    service.scripted_responses = [service.error(300, "Raft Internal Error", status)]
    one = Member(service)
    (line,) = log_lines
    assert line.startswith(f"cannot reach the discovery service at {URL}: ")
    assert f"status {status}" in line
    one.clock.advance(2)
    assert "a1" in service.keys


def test_registration_with_a_lost_response_is_recognized_on_retry(service):
    service.lost = [ConnectionLost()]
    one = Member(service)
    assert "a1" in service.keys
    one.clock.advance(2)
    Member(service, "b2", B)
    Member(service, "c3", C)
    assert one.text == f"{A},{B},{C}"


def test_retry_after_a_lost_registration_response_works_with_a_lagging_service(service):
    """The registration exists, but the queried member does not have it yet."""
    service.put("b2", B)
    before = service.get("")
    service.lost = [ConnectionLost()]
    service.scripted_responses = [None, None, None, None, before, None, before]
    one = Member(service)
    one.clock.advance(2)
    Member(service, "c3", C)
    one.pass_seconds(POLL_SECONDS)
    assert one.text == f"{B},{A},{C}"


def test_member_waits_until_a_lagging_discovery_service_shows_its_registration(service):
    before = service.get("")
    service.scripted_responses = [None, None, None, before]
    one = Member(service)
    assert one.result is None
    Member(service, "b2", B)
    Member(service, "c3", C)
    assert one.text == f"{A},{B},{C}"


def test_discovery_fails_if_the_local_members_registration_is_removed(service):
    one = Member(service)
    service.remove("a1")
    assert (
        one.failure
        == "discovery: this member's entry (a1) was removed from the discovery service"
    )


def test_discovery_completes_after_a_peer_registration_is_removed_and_replaced(service):
    one = Member(service)
    Member(service, "b2", B).joining.cancel()
    service.remove("b2")
    assert one.result is None
    Member(service, "c3", C)
    Member(service, "d4", D)
    assert one.text == f"{A},{C},{D}"


def test_waiting_member_polls_every_second_and_logs_every_minute(service, log_lines):
    one = Member(service)
    pending = len(service.requests)
    one.pass_seconds(60)
    assert len(service.requests) == pending + 60
    assert sum("1 of 3" in line for line in log_lines) == 2


def test_canceling_stops_further_requests(service):
    one = Member(service)
    one.joining.cancel()
    assert isinstance(one.result, CancelledError)
    pending = len(service.requests)
    one.pass_seconds(300)
    assert len(service.requests) == pending


def test_canceling_discovery_cancels_the_pending_retry(service):
    service.scripted_responses = [ConnectError(string="no route")]
    one = Member(service)
    one.joining.cancel()
    assert isinstance(one.result, CancelledError)
    assert service.clock.getDelayedCalls() == []


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"<html>",
        b"[]",
        b"{}",
        b'{"node":7}',
        b"\xff" * 500,
        b"[" * 100_000,
        b'{"node":{"nodes":7}}',
    ],
)
@pytest.mark.parametrize("at", [0, 1])
def test_malformed_discovery_service_response_fails_with_a_bad_endpoint_error(
    service, body, at
):
    service.scripted_responses = [None] * at + [DiscoveryResponse(200, 4, body)]
    one = Member(service)
    assert one.failure.startswith("discovery: bad discovery endpoint: ")


def test_etcd_error_from_the_service_is_reported_verbatim(service):
    service.scripted_responses = [
        service.error(110, "The request requires user authentication")
    ]
    assert Member(service).failure == (
        "discovery: 110: The request requires user authentication (c) [9]"
    )
    service.scripted_responses = [None, service.error(100)]
    assert Member(service).failure == "discovery: token not found"
    service.scripted_responses = [
        None,
        None,
        service.error(110, "Insufficient credentials", 401),
    ]
    assert "Insufficient credentials" in Member(service).failure
    service.scripted_responses = [DiscoveryResponse(404, 0, b"404 page not found\n")]
    assert Member(service).failure == (
        "discovery: bad discovery endpoint: 404: 404 page not found"
    )


@pytest.mark.parametrize(
    ("url", "path"),
    [
        ("http://d/T", "/T/_config/size"),
        ("http://d//a//T/", "/a/T/_config/size"),
        ("http://d/a%2Fb'", "/a%2Fb%27/_config/size"),
    ],
)
def test_slashes_in_the_discovery_url_path_are_normalized(url, path):
    pending = []

    class Agent:
        def request(self, method, url, *_):
            pending.append(url.decode())
            return Deferred()

    registry = RegistryV2(Config(discovery=url), Clock(), Agent())
    Deferred.fromCoroutine(registry.cluster_size())
    assert pending == [f"http://d{path}?quorum=true"]


def test_proxy_finds_the_members_without_registering_with_the_discovery_service(
    service,
):
    watching = Member(service, "d4", D, look=True)
    Member(service, "a1", A)
    Member(service, "b2", B)
    assert watching.result is None
    Member(service, "c3", C)
    assert watching.text == Member(service, "d4", D, look=True).text == f"{A},{B},{C}"
    assert "d4" not in service.keys


def test_proxy_reports_discovery_errors(service):
    service.put("a1", A)
    service.put("a2", A)
    service.put("a3", A)
    looking = Member(service, "d4", D, look=True)
    assert looking.failure == "discovery: found duplicate name"


def test_proxy_retries_an_unreachable_service(service):
    service.scripted_responses = [ConnectError(string="no route")]
    looking = Member(service, "d4", D, look=True)
    service.put("_config/size", "1")
    service.put("a1", A)
    looking.clock.advance(2)
    assert looking.text == A


def test_service_outage_while_waiting_is_retried(service):
    one = Member(service)
    service.scripted_responses = [ConnectionLost()]
    one.pass_seconds(POLL_SECONDS)
    Member(service, "b2", B)
    Member(service, "c3", C)
    assert one.result is None
    one.clock.advance(2)
    assert one.text == f"{A},{B},{C}"
    assert [item for item, _ in service.requests].count("PUT") == 3
