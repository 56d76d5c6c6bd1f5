"""A peer is reported as down only if it has no connection and refuses a new one."""

from kvd.replica.transport.peer import UNANSWERED_SECONDS
from tests.replica.transport.network import World


def connected_world():
    world = World().start()
    world.members[0].events.down_ids.clear()  # It dialed before its peer had started.
    return world


def reset(world, sender, receiver):
    client, _ = world.streams(sender, receiver)[-1]
    client.abortConnection()


def test_peer_that_exits_is_reported_without_a_backoff():
    world = connected_world()
    one, two = world.members
    del world.network.listening[two.url]
    two.transport.stop()
    world.run(0.005)
    assert one.events.down_ids == [2]


def test_resetting_both_connections_reports_nothing():
    world = connected_world()
    one, two = world.members
    reset(world, one, two)
    reset(world, two, one)
    world.run(0.005)
    assert one.transport.connected_peers() == {2}
    world.run(1)
    assert one.events.down_ids == two.events.down_ids == []


def test_peer_behind_a_stopped_proxy_is_not_down_while_its_own_connection_is_open():
    world = connected_world()
    one, two = world.members
    del world.network.listening[two.url]
    reset(world, one, two)
    world.run(10)
    assert one.transport.connected_peers() == set()
    assert one.events.down_ids == []


def test_peer_that_closes_its_connections_and_ignores_the_redial_is_reported():
    """That is how a crash looks behind a TCP proxy."""
    world = connected_world()
    one, two = world.members
    world.network.unreachable.add(two.url)
    two.transport.stop()
    world.run(UNANSWERED_SECONDS / 2)
    assert one.events.down_ids == []
    world.run(UNANSWERED_SECONDS)
    assert one.events.down_ids == [2]


def test_peer_that_does_not_respond_is_left_to_the_election_timeout():
    world = connected_world()
    one, two = world.members
    world.network.unreachable.update((one.url, two.url))
    for stream in (*world.streams(one, two)[-1], *world.streams(two, one)[-1]):
        stream.write = lambda _: None
    world.run(20)
    assert one.transport.connected_peers() == set()
    assert one.events.down_ids == []


def test_peer_is_not_down_unless_all_of_its_urls_refuse():
    world = World()
    one, two = world.members
    world.network.unreachable.add(two.url)
    one.transport.set_peers({2: ("http://gone:1", two.url)})
    one.transport.start()
    world.run(20)
    assert one.events.down_ids == []


def test_connection_that_is_lost_again_is_redialed_after_a_backoff():
    world = connected_world()
    one, two = world.members
    for expected in ({2}, set()):
        reset(world, one, two)
        world.run(0.005)
        assert one.transport.connected_peers() == expected
