"""Tests which errors of a v3 discovery service are retried."""

import json
from types import SimpleNamespace

import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from kvd.server.discovery.failures import DiscoveryFailed, Unreachable
from kvd.server.discovery.registry import DiscoveryResponse
from kvd.server.discovery.registry_v3 import RegistryV3

CONFIG = SimpleNamespace(
    discovery_endpoints=("a:1", "b:1"),
    discovery_token="t",
    discovery_cert="cert.pem",
    discovery_user="ann",
    discovery_password="pw",
)
SUCCESS = DiscoveryResponse(200, 0, b'{"token": "t", "kvs": [{"value": "Mw=="}]}')


def registry_that_fails_once(status, message, urls):
    error = json.dumps({"code": 9, "message": f"etcdserver: {message}"}).encode()

    def fetch(_method, url, **_):
        urls.append(url)
        return succeed(
            DiscoveryResponse(status, 0, error) if len(urls) == 2 else SUCCESS
        )

    return RegistryV3(CONFIG, fetch, Clock())


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (503, "no leader"),
        (429, "too many requests"),
        (400, "rpc not supported for learner"),
        (401, "invalid auth token"),
        (400, "revision of auth store is old"),
    ],
)
def test_v3_discovery_logs_in_at_the_next_endpoint_after_a_temporary_error(
    status, message
):
    urls = []
    registry = registry_that_fails_once(status, message, urls)
    with pytest.raises(Unreachable):
        registry.cluster_size().send(None)
    with pytest.raises(StopIteration, match="3"):
        registry.cluster_size().send(None)
    assert urls[2:] == ["https://b:1/v3/auth/authenticate", "https://b:1/v3/kv/range"]


@pytest.mark.parametrize(
    ("status", "message"),
    [(403, "permission denied"), (429, "database space exceeded")],
)
def test_v3_discovery_fails_after_a_permanent_error(status, message):
    with pytest.raises(DiscoveryFailed, match=message):
        registry_that_fails_once(status, message, []).cluster_size().send(None)
