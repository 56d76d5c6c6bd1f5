"""The etcd version that a member reports, and the option that overrides it."""

import json

import attrs
import pytest

from kvd.config.values import SemanticVersion
from tests.unit.server.harness import CONFIG, METRICS, MemberHarness

KUBEADM_MINIMUM = (3, 5, 24)  # kubeadm 1.34's preflight check for an external etcd
VERSION = b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n"
STATUS = (
    b"POST /v3/maintenance/status HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"
)


def responses(config, *requests):
    harness = MemberHarness()
    harness.start(config)
    harness.run()
    bodies = [harness.fetch(request).partition(b"\r\n\r\n")[2] for request in requests]
    harness.stop()
    return bodies


def test_the_default_version_satisfies_the_kubeadm_preflight_check():
    (body,) = responses(CONFIG, VERSION)
    version = tuple(map(int, json.loads(body)["etcdserver"].split(".")))
    assert KUBEADM_MINIMUM <= version < (3, 6)


def test_reported_version_option_changes_the_version_in_every_api():
    config = attrs.evolve(CONFIG, reported_etcd_version="3.6.5")
    version, status, metrics = responses(config, VERSION, STATUS, METRICS)
    assert json.loads(version) == {"etcdserver": "3.6.5", "etcdcluster": "3.6.0"}
    assert b'"version":"3.6.5"' in status
    assert b'etcd_server_version{server_version="3.6.5"}' in metrics
    assert b'etcd_cluster_version{cluster_version="3.6"}' in metrics


@pytest.mark.parametrize(
    "text", ["", "3.5", "v3.5.1", "3.5.1-rc.0", "3.05.1", '3.5.1"']
)
def test_a_version_that_clients_could_not_parse_is_rejected(text):
    with pytest.raises(ValueError, match=r"MAJOR\.MINOR\.PATCH"):
        SemanticVersion().parse(text)
