"""Autopilot's options, and the authentication of its surveys."""

from random import Random

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from kvd.bootstrap.discovery.failures import DiscoveryFailed, Unreachable
from kvd.bootstrap.discovery.srv import SrvTarget, peer_urls_in_dns
from kvd.config import Config
from kvd.errors import ConfigError, RpcDeclined
from kvd.features.autopilot import survey
from kvd.features.autopilot.survey import PeerSurveyor, StatusReport, derive_shared_key
from kvd.server.options.load import load
from kvd.store.membership.members import MemberRecord
from kvd.testing.disk import SimulatedDisk
from tests.support.fake_machine import FakeMachine
from tests.unit.bootstrap.discovery.fake_dns import FakeDns

MUTUAL_TLS = {
    "listen_peer_urls": ("https://0.0.0.0:2380",),
    "peer_client_cert_auth": True,
    "peer_trusted_ca_file": "ca.pem",
}


def result_of(coroutine):
    results = []
    Deferred.fromCoroutine(coroutine).addBoth(results.append)
    return results[0]


def key_of(secret=None, **options):
    disk = SimulatedDisk(Random(0))
    if secret is not None:
        disk.create("/secret").append(secret)
        options.setdefault("autopilot_secret_file", "/secret")
    return derive_shared_key(Config(**options), disk)


def load_flags(**flags):
    pairs = [(name.replace("_", "-"), value) for name, value in flags.items()]
    return load(flags=pairs, environ={}, machine=FakeMachine()).config


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ({}, "set exactly one of"),
        ({"discovery": "http://d/v2/keys/1"}, "set exactly one of"),
        ({"discovery_srv": "a", "autopilot_peers": "http://a:1"}, "set exactly one of"),
        ({"discovery_srv": "example.com"}, "cluster-size: must be set"),
        ({"initial_cluster": "a=http://a:1", "proxy": "on"}, "cannot run autopilot"),
        ({"autopilot": "false", "autopilot_peers": "http://a:1"}, "requires autopilot"),
        ({"autopilot": "false", "restore_from": "file:///a"}, "use kvd restore"),
    ],
)
def test_conflicting_autopilot_options_are_rejected(flags, problem):
    with pytest.raises(ConfigError, match=problem):
        load_flags(**{"autopilot": "true"} | flags)


def test_autopilot_accepts_a_member_missing_from_the_initial_cluster_option():
    listed = "a=http://a:1,b=http://b:1"
    config = load_flags(autopilot="true", name="c", initial_cluster=listed)
    assert config.intended_voters == 2


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"secret": b"too short\n"},
        {"autopilot_secret_file": "/missing"},
        {"listen_peer_urls": ("https://0.0.0.0:2380",)},
        MUTUAL_TLS | {"peer_auto_tls": True},
        MUTUAL_TLS | {"listen_peer_urls": ("https://[::]:1", "http://127.0.0.1:2")},
    ],
)
def test_autopilot_refuses_to_start_unless_peers_are_authenticated(options):
    with pytest.raises(ConfigError, match="autopilot-secret-file"):
        key_of(**options)


def test_autopilot_shared_key_is_derived_from_the_secret_and_the_cluster_token():
    secret = b"x" * 16
    assert key_of(secret) == key_of(secret + b"\n")
    others = key_of(b"y" * 16), key_of(secret, initial_cluster_token="t")
    assert key_of(secret) not in {*others, key_of(**MUTUAL_TLS)}


def surveyor(number, *, requires_tls=False):
    record = MemberRecord(number, f"m{number}", (f"http://m{number}:1",), ())
    return PeerSurveyor(
        clock=Clock(),
        connect=None,
        key=bytes(32),
        reload_key=lambda: bytes(32),
        requires_tls=requires_tls,
        find_peers=lambda: succeed(["http://m2:1"]),
        report=lambda _: StatusReport(record=record),
    )


def test_replayed_status_response_or_echoed_status_request_is_not_authentic(
    monkeypatch,
):
    caller, peer, responses = surveyor(1), surveyor(2), []

    def respond_with_first_response(_connect, _clock, _url, request):
        responses.append(peer.handle_request(request))
        return succeed(responses[0])

    monkeypatch.setattr(survey, "request_autopilot_status", respond_with_first_response)
    assert result_of(caller.query_all_peers()).reports == [peer.report(1)]
    rejected = survey.SurveyResult(
        [], [], ["http://m2:1: the response is not authentic"]
    )
    assert result_of(caller.query_all_peers()) == rejected
    monkeypatch.setattr(
        survey, "request_autopilot_status", lambda *args: succeed(args[-1])
    )
    assert result_of(caller.query_all_peers()) == rejected


@pytest.mark.parametrize("request_body", [b"", b"x" * 11, b"x" * 100])
def test_status_request_from_a_peer_without_the_shared_key_is_rejected(request_body):
    with pytest.raises(RpcDeclined):
        surveyor(1).handle_request(request_body)


def test_autopilot_without_a_secret_never_queries_a_plain_http_peer_url():
    (problem,) = result_of(surveyor(1, requires_tls=True).query_all_peers()).problems
    assert "requires autopilot-secret-file" in problem


def test_srv_peer_lookup_combines_http_and_https_and_fails_if_either_times_out():
    plain, secure = "_etcd-server-a._tcp.d", "_etcd-server-ssl-a._tcp.d"
    services = {plain: [SrvTarget(0, "m1", 1)], secure: [SrvTarget(0, "m2", 2)]}
    urls = result_of(peer_urls_in_dns(FakeDns(services), "d", "a"))
    assert urls == ["https://m2:2", "http://m1:1"]
    partial_dns = FakeDns(services, silent=[secure])
    assert result_of(peer_urls_in_dns(partial_dns, "d", "a")).check(Unreachable)
    assert result_of(peer_urls_in_dns(FakeDns({}), "d", "")).check(DiscoveryFailed)
