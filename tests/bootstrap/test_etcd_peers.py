"""A member that etcd's Raft transport dials stops, unless it has data."""

import pytest

from kvd.errors import ExpectedByPeer
from tests.bootstrap.growing_cluster import listed
from tests.bootstrap.restored_cluster import RestoredCluster

STREAM = b"GET /raft/stream/message/8e9e05c52164694d HTTP/1.1\r\nHost: m1\r\n\r\n"


@pytest.fixture
def cluster():
    with RestoredCluster() as cluster:
        yield cluster


@pytest.mark.parametrize("mode", ["static", "alone", "autopilot"])
def test_empty_member_stops_when_etcd_dials_it(cluster, mode):
    first = cluster.first
    if mode == "alone":
        first.options = {"initial_cluster": listed(first)}
    elif mode == "autopilot":
        first.disk.create("/secret").append(b"0123456789abcdef" * 4)
        first.options = {"autopilot": True, "autopilot_secret_file": "/secret"}
    cluster.run(first, seconds=1)
    cluster.send_to_peer_port(first, STREAM)
    with pytest.raises(ExpectedByPeer, match="a running etcd cluster expects"):
        cluster.run()
    assert not first.disk.exists("/data/member/identity")


def test_other_http_requests_do_not_stop_an_empty_member(cluster):
    cluster.run(cluster.first, seconds=1)
    for path in (b"/version", b"/health", b"/raft"):
        cluster.send_to_peer_port(cluster.first, b"GET %b HTTP/1.1\r\n\r\n" % path)
    assert cluster.run(*cluster.others, seconds=5) == cluster.hosts


def test_etcd_cannot_stop_a_member_that_has_data(cluster):
    cluster.restore(*cluster.hosts)
    cluster.run(cluster.first, seconds=1)
    for _ in ("waiting", "serving"):
        cluster.send_to_peer_port(cluster.first, STREAM)
        cluster.run(seconds=1)
        assert cluster.run(*cluster.others, seconds=5) == cluster.hosts
