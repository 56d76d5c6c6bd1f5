"""Tests peer URLs that change in the cluster's record or in the configuration."""

import attrs
import pytest
from twisted.logger import capturedLogs, formatEvent

from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.replica.apply.request import RequestId, add_request_id_to_change
from kvd.server.options.load import load
from kvd.store.membership.codec import encode_record
from kvd.store.membership.members import MemberRecord
from tests.support.fake_machine import FakeMachine
from tests.unit.server.cluster_helpers import Cluster

OTHER_URL = "http://10.9.9.9:2380"


@pytest.fixture
def cluster():
    with Cluster() as started:
        yield started


@pytest.fixture
def warnings():
    """A function that returns the logged lines that advise ``member update``."""
    with capturedLogs() as events:
        yield lambda: [
            line for line in map(formatEvent, events) if "kvctl member update" in line
        ]


@pytest.mark.slow
def test_cluster_serves_if_all_peer_urls_are_announced_before_the_restarts(cluster):
    urls = {
        member: host.peer_url.replace(":2380", ":2390")
        for member, host in cluster.hosts.items()
    }
    for member, url in urls.items():
        cluster.update_peer_url(member, url)
    cluster.advance(10)
    cluster.write(1)
    for member, url in urls.items():
        cluster.reconfigure(member, listen_peer_urls=(url,))
        cluster.advance(5)
        cluster.write(1)
        cluster.assert_has_every_write(member)


@pytest.mark.parametrize("url", ["http://a:99999", "http://[a]:1"])
def test_member_survives_a_peer_url_that_cannot_be_dialed(cluster, warnings, url):
    """etcd accepts these URLs, but Python's parser does not."""
    member = cluster.members[0]
    cluster.update_peer_url(member, url)
    cluster.advance(10)
    cluster.write(1)
    cluster.assert_has_every_write(member)
    assert any(url in line for line in warnings())


@pytest.mark.slow
def test_restarted_member_never_dials_a_replaced_peer_url(cluster):
    moved, restarted, _ = cluster.members
    old_url = cluster.hosts[moved].peer_url
    new_url = old_url.replace(":2380", ":2390")
    cluster.reconfigure(moved, listen_peer_urls=(old_url, new_url))
    cluster.reconfigure(restarted, snapshot_count=10_000)
    cluster.write(3)
    cluster.update_peer_url(moved, new_url)
    cluster.write(3)

    restarted.stop()
    assert dialed_at_start(cluster, restarted) & {old_url, new_url} == {new_url}


def dialed_at_start(cluster, member):
    """Start a member, and return the peer URLs that it dials."""
    member.start()
    service, dialed = cluster.hosts[member].service, set()
    environment = service._environment()

    def connect(url):
        dialed.add(url)
        return environment.connect(url)

    service._environment = lambda: attrs.evolve(environment, connect=connect)
    cluster.advance(10)
    return dialed


@pytest.mark.slow
def test_rejected_update_in_the_log_does_not_hide_a_peer_after_a_restart(cluster):
    moved, restarted, other = cluster.members
    cluster.reconfigure(restarted, snapshot_count=10_000)
    record = MemberRecord(moved.member_id, "", (cluster.hosts[other].peer_url,), ())
    change = ConfigChange(
        ConfigChangeKind.UPDATE, moved.member_id, encode_record(record)
    )
    raft = cluster.hosts[cluster.wait_for_leader()].parts.raft
    change = add_request_id_to_change(change, RequestId(other.member_id, 1))
    assert raft.propose_config_change(change) is None
    cluster.write(3)

    restarted.stop()
    assert cluster.hosts[moved].peer_url in dialed_at_start(cluster, restarted)


@pytest.mark.slow
def test_member_warns_once_after_an_update_that_differs_from_its_option(
    cluster, warnings
):
    member = cluster.follower()
    own_url = cluster.hosts[member].peer_url
    for url in (OTHER_URL, own_url):
        cluster.update_peer_url(member, url)
        cluster.advance(5)
    (line,) = warnings()
    assert f"lists this member at {OTHER_URL}" in line
    assert f"kvctl member update {member.member_id:x} {own_url}" in line


def test_member_warns_of_a_changed_peer_url_option_without_a_quorum(cluster, warnings):
    for member in cluster.members:
        member.kill()
    cluster.hosts[member].options["initial_advertise_peer_urls"] = (OTHER_URL,)
    member.start()
    cluster.advance(10)
    assert len(warnings()) == 1


@pytest.mark.parametrize(
    ("flags", "count"),
    [
        ([], 0),
        ([("listen-peer-urls", "http://0.0.0.0:2380")], 0),
        ([("initial-advertise-peer-urls", OTHER_URL)], 1),
        ([("initial-advertise-peer-urls", "http://localhost:2380")], 1),
    ],
)
def test_member_warns_only_of_a_peer_url_that_was_given(
    cluster, warnings, flags, count
):
    loaded = load(
        flags=flags,
        environ={},
        machine=FakeMachine(members=["default.kvd"], host="10.9.9.9"),
    )
    urls = loaded.config.initial_advertise_peer_urls
    cluster.reconfigure(cluster.follower(), initial_advertise_peer_urls=urls)
    cluster.advance(10)
    assert len(warnings()) == count
