"""A member that etcd's Raft transport dials stops if it would bootstrap."""

import pytest

from kvd.errors import ExpectedByPeer
from tests.unit.bootstrap.disaster_recovery.restored_cluster import RestoredCluster
from tests.unit.bootstrap.growing_cluster import listed

STREAM = b"GET /raft/stream/message/8e9e05c52164694d HTTP/1.1\r\nHost: m1\r\n\r\n"
MARKER = "/data/member/dialed-by-etcd"


@pytest.fixture
def cluster():
    with RestoredCluster() as cluster:
        yield cluster


def configure(cluster, mode):
    for host in cluster.hosts:
        if mode == "alone":
            host.options = {"initial_cluster": listed(host)}
        elif mode == "autopilot":
            host.disk.create("/secret").append(b"0123456789abcdef" * 4)
            host.options = {"autopilot": True, "autopilot_secret_file": "/secret"}


def stop_by_dialing(cluster, host):
    cluster.run(host, seconds=1)
    cluster.send_to_peer_port(host, STREAM)
    with pytest.raises(ExpectedByPeer, match=r"running etcd cluster.*member remove"):
        cluster.run()
    assert not host.disk.exists("/data/member/identity")


@pytest.mark.parametrize("mode", ["static", "alone", "autopilot"])
def test_member_that_etcd_dialed_bootstraps_only_without_its_marker(cluster, mode):
    configure(cluster, mode)
    stop_by_dialing(cluster, cluster.first)
    with pytest.raises(ExpectedByPeer, match=f"earlier start.*delete {MARKER}"):
        cluster.run(*cluster.hosts)
    cluster.first.disk.remove(MARKER)
    assert cluster.run(cluster.first) == cluster.hosts


@pytest.mark.parametrize("mode", ["static", "autopilot"])
def test_member_that_etcd_dialed_can_join_and_restart(cluster, mode):
    first, second, _ = cluster.hosts
    cluster.restore(first, is_alone=True)
    configure(cluster, mode)
    stop_by_dialing(cluster, second)
    cluster.run(first, seconds=5)
    if mode == "static":
        cluster.result_of(cluster.at(first).members.add([second.peer_url]))
        both = listed(first, second)
        cluster.start(second, initial_cluster=both, initial_cluster_state="existing")
    assert cluster.run(second) == [first, second]
    second.kill()
    assert cluster.run(second, seconds=5) == [first, second]


@pytest.mark.parametrize(
    "reason", ["existing", "read replica", "not an initial member", "restore-from"]
)
def test_etcd_cannot_stop_an_autopilot_member_that_would_not_bootstrap(
    cluster, reason, tmp_path
):
    first, second, _ = cluster.hosts
    cluster.restore(first, is_alone=True)
    configure(cluster, "autopilot")
    second.options |= {
        "existing": {"initial_cluster_state": "existing"},
        "read replica": {"read_replica": True},
        "not an initial member": {"initial_cluster": listed(first)},
        "restore-from": {"restore_from": f"file://{tmp_path}/"},
    }[reason]
    cluster.run(second, seconds=1)
    cluster.send_to_peer_port(second, STREAM)
    cluster.run(seconds=5)
    assert not second.disk.exists(MARKER)
    assert cluster.run(first) == [first, second]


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
