"""A peer is reported as down only if it has no connection and refuses a new one."""

from kvd.replica.transport.peer import UNANSWERED_SECONDS
from tests.unit.replica.transport.network import TransportCluster


def connected_cluster():
    cluster = TransportCluster().start()
    cluster.members[0].events.down_ids.clear()  # It dialed before its peer had started.
    return cluster


def reset(cluster, sender, receiver):
    client, _ = cluster.streams(sender, receiver)[-1]
    client.abortConnection()


def test_peer_that_exits_is_reported_without_a_backoff():
    cluster = connected_cluster()
    one, two = cluster.members
    del cluster.network.listening[two.url]
    two.transport.stop()
    cluster.run(0.005)
    assert one.events.down_ids == [2]


def test_resetting_both_connections_reports_nothing():
    cluster = connected_cluster()
    one, two = cluster.members
    reset(cluster, one, two)
    reset(cluster, two, one)
    cluster.run(0.005)
    assert one.transport.connected_peers() == {2}
    cluster.run(1)
    assert one.events.down_ids == two.events.down_ids == []


def test_peer_behind_a_stopped_proxy_is_not_down_while_its_own_connection_is_open():
    cluster = connected_cluster()
    one, two = cluster.members
    del cluster.network.listening[two.url]
    reset(cluster, one, two)
    cluster.run(10)
    assert one.transport.connected_peers() == set()
    assert one.events.down_ids == []


def test_peer_that_closes_its_connections_and_ignores_the_redial_is_reported():
    """That is how a crash looks behind a TCP proxy."""
    cluster = connected_cluster()
    one, two = cluster.members
    cluster.network.unreachable.add(two.url)
    two.transport.stop()
    cluster.run(UNANSWERED_SECONDS / 2)
    assert one.events.down_ids == []
    cluster.run(UNANSWERED_SECONDS)
    assert one.events.down_ids == [2]


def test_peer_that_does_not_respond_is_left_to_the_election_timeout():
    cluster = connected_cluster()
    one, two = cluster.members
    cluster.network.unreachable.update((one.url, two.url))
    for stream in (*cluster.streams(one, two)[-1], *cluster.streams(two, one)[-1]):
        stream.write = lambda _: None
    cluster.run(20)
    assert one.transport.connected_peers() == set()
    assert one.events.down_ids == []


def test_peer_is_not_down_unless_all_of_its_urls_refuse():
    cluster = TransportCluster()
    one, two = cluster.members
    cluster.network.unreachable.add(two.url)
    one.transport.set_peers({2: ("http://gone:1", two.url)})
    one.transport.start()
    cluster.run(20)
    assert one.events.down_ids == []


def test_connection_that_is_lost_again_is_redialed_after_a_backoff():
    cluster = connected_cluster()
    one, two = cluster.members
    for expected in ({2}, set()):
        reset(cluster, one, two)
        cluster.run(0.005)
        assert one.transport.connected_peers() == expected
