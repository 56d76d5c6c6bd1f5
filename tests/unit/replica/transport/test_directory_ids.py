"""Members recognize each other by their data directory IDs."""

from hypothesis import given
from hypothesis import strategies as st

from kvd.raft.messages import Heartbeat
from kvd.replica.transport.commands import ConnectionPurpose
from kvd.replica.transport.inbound_connection import HelloFields
from tests.unit.replica.transport.network import TransportCluster, directory_id_of
from tests.unit.replica.transport.raw_peer import RawPeerClient


def published_cluster():
    """Return two started members that know each other's directory IDs."""
    cluster = TransportCluster()
    for member in cluster.members:
        for other in cluster.members:
            member.apply_publish(other.member_id, directory_id_of(other.member_id))
    return cluster.start()


def test_members_with_known_data_directory_ids_can_connect():
    cluster = published_cluster()
    one, two = cluster.members
    assert one.transport.connected_peers() == {2}
    assert two.transport.connected_peers() == {1}


def test_handshake_with_a_wrong_data_directory_id_is_rejected():
    cluster = published_cluster()
    one = cluster.members[0]
    for directory in (None, 0, directory_id_of(3)):
        raw = RawPeerClient(cluster, one).hello(folder=directory)
        response = raw.hello_response()
        assert response["refusal"] == b"bootstrapped"
        assert response["folder"] is None, "the directory ID must not be revealed"
    assert not RawPeerClient(cluster, one).hello(folder=directory_id_of(2)).closed


def test_unlisted_peer_is_accepted_only_if_it_knows_this_members_data_directory_id():
    cluster = published_cluster()
    one = cluster.members[0]
    # Without a leader, members that are not in the member list may connect.
    one.leader = 0
    assert (
        RawPeerClient(cluster, one).hello(member=7).hello_response()["refusal"]
        == b"stranger"
    )
    assert (
        not RawPeerClient(cluster, one)
        .hello(member=7, expected_folder=directory_id_of(1))
        .closed
    )


def test_data_directory_id_is_not_checked_before_its_member_has_published_it():
    cluster = TransportCluster().start()
    assert not RawPeerClient(cluster, cluster.members[0]).hello().closed


def test_dialer_that_expects_another_data_directory_cannot_stop_a_member_with_peers():
    cluster = published_cluster()
    one = cluster.members[0]
    RawPeerClient(cluster, one).hello(member=7, expected_folder=directory_id_of(3))
    assert one.events.bootstrapped_reports == []


def test_every_connection_from_another_data_directory_closes_once_the_id_is_known():
    cluster = TransportCluster()
    one, two = cluster.members
    one.set_known_peers(two).transport.start()
    purpose = ConnectionPurpose.SNAPSHOT.value
    clients = [
        RawPeerClient(cluster, one).hello(purpose=purpose, folder=directory_id_of(3))
        for _ in range(2)
    ]
    assert not any(client.closed for client in clients)
    one.apply_publish(2, directory_id_of(2))
    one.set_known_peers(two)
    cluster.run(0.1)
    assert all(client.closed for client in clients)


def test_member_connects_back_to_a_peer_whose_data_directory_id_it_cannot_verify():
    cluster = TransportCluster()
    one, two = cluster.members
    one.set_known_peers(two).transport.start()
    factory = cluster.network.listening.pop(two.url)
    cluster.run(60)
    one.apply_publish(1, directory_id_of(1))
    cluster.network.listening[two.url] = factory
    two.set_known_peers(one).transport.start()
    cluster.run(0.01)
    assert one.transport.connected_peers() == {2}
    # Both members use the one connection that could be established.
    two.transport.send([Heartbeat(1, 2, 5, 0, 1)])
    cluster.run(0.01)
    assert one.messages == [Heartbeat(1, 2, 5, 0, 1)]


def test_peer_is_disconnected_when_its_data_directory_id_turns_out_wrong():
    # It rejoined with an empty disk, through a member that was lagging.
    cluster = TransportCluster().start()
    one, two = cluster.members
    assert one.transport.connected_peers() == {2}
    one.apply_publish(2, directory_id_of(9))
    one.set_known_peers(two)
    cluster.run(3)
    assert one.transport.connected_peers() == frozenset()
    assert two.transport.connected_peers() == frozenset()
    assert one.transport._listener.inbound_send_queue(2) is None
    assert (
        "member 2 has already been bootstrapped" in two.events.bootstrapped_reports[0]
    )


def test_member_detects_data_loss_when_a_peer_expects_another_data_directory_id():
    # It rejoined while no peer was reachable, so it has no peer that could reject it.
    cluster = TransportCluster()
    one, two = cluster.members
    one.apply_publish(2, directory_id_of(9))
    one.set_known_peers(two).transport.start()
    two.transport.start()
    cluster.run(3)
    assert (
        two.events.bootstrapped_reports[0] == "member 2 has already been bootstrapped"
    )


def is_hello_accepted(acceptor, by, *, expected_folder):
    hello = HelloFields(
        0xC1,
        by.member_id,
        acceptor.member_id,
        ConnectionPurpose.MESSAGES,
        directory_id_of(by.member_id),
        expected_folder,
    )
    return acceptor.transport._listener.check_hello(hello) is None


@given(
    log=st.permutations([1, 2, 3, 4]),
    one_applied=st.integers(0, 4),
    two_applied=st.integers(0, 4),
)
def test_data_directory_id_checks_always_let_two_members_connect_in_one_direction(
    log, one_applied, two_applied
):
    # The log gives the order in which members published; each has applied a prefix of
    # it.
    cluster = TransportCluster()
    one, two = cluster.members
    for member, applied in ((one, one_applied), (two, two_applied)):
        member.set_known_peers(one, two)
        for item in log[:applied]:
            member.apply_publish(item, directory_id_of(item))
    assert is_hello_accepted(
        one, two, expected_folder=two.directory_id_of(1)
    ) or is_hello_accepted(two, one, expected_folder=one.directory_id_of(2))
