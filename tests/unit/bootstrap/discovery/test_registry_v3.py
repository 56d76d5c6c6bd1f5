"""Tests which errors of a v3 discovery service are retried."""

import json

import attrs
import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from kvd.bootstrap.discovery.failures import DiscoveryFailed, Unreachable
from kvd.bootstrap.discovery.registry import RegistryV3
from kvd.config import Config
from kvd.errors import HandshakeError
from tests.unit.bootstrap.discovery.service import DiscoveryResponse

CONFIG = Config(
    discovery_endpoints=("a:1", "b:1"),
    discovery_token="t",
    discovery_insecure_transport=False,
    discovery_user="ann:pw",
)
SIZE = {"key": "aw==", "value": "Mw==", "create_revision": "1", "mod_revision": "1"}
SUCCESS = {"header": {"revision": "1"}, "token": "t", "kvs": [SIZE]}


class FailingService:
    """An agent whose range requests to some hosts get an error."""

    def __init__(self, error, hosts="a"):
        self.error, self.hosts = error, hosts

    def request(self, method, url, *_):
        if url.decode() not in [f"https://{it}:1/v3/kv/range" for it in self.hosts]:
            return succeed(DiscoveryResponse(200, 0, json.dumps(SUCCESS).encode()))
        if isinstance(self.error, Exception):
            return fail(self.error)
        status, message = self.error
        body = json.dumps({"code": 9, "message": f"etcdserver: {message}"}).encode()
        return succeed(DiscoveryResponse(status, 0, body))

    def cluster_size(self, config=CONFIG):
        clock, results = Clock(), []
        reading = RegistryV3(config, clock, self).cluster_size()
        Deferred.fromCoroutine(reading).addBoth(results.append)
        clock.pump([0.5] * 40)
        return getattr(results[0], "value", results[0])


@pytest.mark.parametrize(
    "error",
    [
        (503, "no leader"),
        (429, "too many requests"),
        (400, "rpc not supported for learner"),
        HandshakeError("expired"),
    ],
)
def test_temporary_error_leads_to_the_next_endpoint_and_then_to_a_retry(error):
    assert FailingService(error).cluster_size() == 3
    assert isinstance(FailingService(error, "ab").cluster_size(), Unreachable)


@pytest.mark.parametrize(
    "error", [(401, "invalid auth token"), (400, "revision of auth store is old")]
)
def test_token_that_is_rejected_repeatedly_leads_to_a_retry(error):
    assert isinstance(FailingService(error).cluster_size(), Unreachable)


@pytest.mark.parametrize(
    "error",
    [
        (403, "permission denied"),
        (429, "database space exceeded"),
        (400, "user name is empty"),
    ],
)
def test_v3_discovery_fails_after_a_permanent_error(error):
    failure = FailingService(error).cluster_size()
    assert isinstance(failure, DiscoveryFailed)
    assert error[1] in str(failure)


@pytest.mark.parametrize(
    "option",
    [
        {"discovery_cert": "client.pem"},
        {"discovery_cacert": "ca.pem"},
        {"discovery_insecure_skip_tls_verify": True},
    ],
)
def test_any_tls_option_makes_v3_discovery_use_https(option):
    config = attrs.evolve(CONFIG, discovery_insecure_transport=True, **option)
    service = FailingService((403, "permission denied"))  # only for https
    assert isinstance(service.cluster_size(config), DiscoveryFailed)
