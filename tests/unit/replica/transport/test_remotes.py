"""A member responds to unknown or unreachable peers on their inbound connection."""

import pytest

from kvd.errors import RejectionCode
from kvd.raft.codec import encode_message
from kvd.raft.messages import (
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    RequestVote,
)
from kvd.replica.transport.commands import ConnectionPurpose, Ping, SnapshotChunk
from kvd.replica.transport.listener import UNLISTED_PEERS_MAX, PeerListener
from kvd.replica.transport.message_connection import UNREAD_MAX
from kvd.replica.transport.message_stream import encode_batch_box, frame_message
from kvd.replica.transport.settings import PeerSettings
from tests.unit.replica.transport.network import (
    BUFFER_BYTES,
    META,
    TransportCluster,
    directory_id_of,
)
from tests.unit.replica.transport.raw_peer import RawPeerClient

NO_MEMBER = 0
HEARTBEAT = Heartbeat(2, 1, 5, 0, 1)
HEARTBEAT_RESPONSE = HeartbeatResponse(1, 2, 5, 1)
STORED = AppendResponse(1, 2, 5, 9, False, 0, 0)


def leader_and_newcomer(settings=None):
    """
    Return a cluster in which member 1 knows member 2, which has no peers or leader.
    """
    cluster = TransportCluster(settings=settings)
    one, two = cluster.members
    two.leader = NO_MEMBER
    two.transport.start()
    one.set_known_peers(two).transport.start()
    cluster.run(0.01)
    return cluster


def test_a_connection_of_an_unknown_member_is_logged(log_lines):
    leader_and_newcomer()
    assert any("member 1 at 10.0.0.1" in line for line in log_lines)


def test_new_member_that_knows_no_peers_responds_over_the_leaders_connection():
    cluster = leader_and_newcomer()
    one, two = cluster.members
    one.transport.send([HEARTBEAT])
    cluster.run(0.01)
    assert two.messages == [HEARTBEAT]
    two.transport.send([HEARTBEAT_RESPONSE, STORED])
    cluster.run(0.01)
    assert one.messages == [HEARTBEAT_RESPONSE, STORED]
    assert two.events.unreachable_ids == []
    assert cluster.streams(two, one) == []


def test_planted_bug_never_responding_over_a_peers_inbound_connection_is_caught(
    monkeypatch,
):
    monkeypatch.setattr(
        PeerListener, "inbound_send_queue", lambda self, member_id: None
    )
    with pytest.raises(AssertionError):
        test_new_member_that_knows_no_peers_responds_over_the_leaders_connection()


def test_member_sends_over_its_own_outbound_connection_once_it_knows_the_peers_url():
    cluster = leader_and_newcomer()
    one, two = cluster.members
    two.set_known_peers(one)
    cluster.run(0.01)
    (_, server) = cluster.streams(one, two)[0]
    before = len(server.written)
    two.transport.send([STORED])
    cluster.run(0.01)
    assert one.messages == [STORED]
    assert len(server.written) == before


def test_peer_with_an_outdated_url_gets_responses_on_the_connection_that_it_opened():
    # Member 2 has not applied the change of its leader's URL yet.
    cluster = TransportCluster()
    one, two = cluster.members
    one.set_known_peers(two).transport.start()
    two.transport.set_peers({1: ("http://old-place:2380",)})
    two.transport.start()
    cluster.run(1)
    two.transport.send([HEARTBEAT_RESPONSE])
    cluster.run(0.01)
    assert one.messages == [HEARTBEAT_RESPONSE]


def test_member_that_has_a_leader_rejects_connections_from_unknown_members(log_lines):
    # Only a member that may be out of date accepts an unknown peer.
    cluster = TransportCluster().start()
    one, _two = cluster.members
    vote = RequestVote(1, 77, 1_000_000, 5, 5, False, True)
    box = encode_batch_box(frame_message(encode_message(vote)))
    assert RawPeerClient(cluster, one).hello(member=77).write(box).closed
    assert one.messages == []
    one.leader = 77  # The unknown peer is the current leader, and is reconnecting.
    good = RawPeerClient(cluster, one).hello(member=77).write(box)
    assert not good.closed
    one.leader = 2
    again = RawPeerClient(cluster, one).hello(member=77).write(box)
    assert good.closed
    assert not again.closed
    assert one.messages == [vote, vote]


def test_handshake_with_member_id_zero_is_rejected():
    # A connection with ID 0 would count as neither verified nor awaiting a handshake.
    cluster = leader_and_newcomer()
    impostor = RawPeerClient(cluster, cluster.members[1]).hello(
        member=NO_MEMBER, expected=2
    )
    assert impostor.closed
    assert impostor.hello_response()["refusal"] == RejectionCode.OTHER_MEMBER.value


def test_removed_member_is_rejected_even_without_a_leader():
    cluster = leader_and_newcomer()
    one, two = cluster.members
    two.removed_ids.add(1)
    assert RawPeerClient(cluster, two).hello(member=1, expected=2).closed
    # Its existing connection is closed as soon as the removal is known.
    two.transport.set_peers({})
    two.transport.send([HEARTBEAT_RESPONSE])
    cluster.run(0.01)
    assert one.messages == []


def test_peer_is_told_of_its_removal_only_once_the_removal_is_durable_on_a_quorum():
    # Until then, the removed member is treated as a peer or as an unknown member.
    cluster = TransportCluster(3).start()
    one, two, three = cluster.members
    one.removed_ids |= {2, 3}
    one.is_removal_established = False
    one.transport.set_peers({2: (two.url,)})
    cluster.run(3)
    assert two.events.removals == three.events.removals == []
    assert one.transport.connected_peers() == {2}
    assert 1 in two.transport.connected_peers()
    assert 1 not in three.transport.connected_peers()
    bootstrapping = RawPeerClient(cluster, one).hello(
        member=2, expected=1, purpose=b"founding"
    )
    assert (
        bootstrapping.hello_response()["refusal"] == RejectionCode.UNKNOWN_MEMBER.value
    )
    one.is_removal_established = True
    one.transport.set_peers({})
    cluster.run(3)
    for removed in (two, three):
        assert removed.events.removals


def test_connections_from_unknown_members_are_limited():
    cluster = leader_and_newcomer()
    _, two = cluster.members
    raws = [
        RawPeerClient(cluster, two).hello(member=100 + item, expected=2)
        for item in range(UNLISTED_PEERS_MAX)
    ]
    # Member 1 also counts.
    assert sum(not raw.closed for raw in raws) == UNLISTED_PEERS_MAX - 1
    raws[0].stream.abortConnection()
    cluster.run(0.01)
    assert not RawPeerClient(cluster, two).hello(member=200, expected=2).closed
    assert RawPeerClient(cluster, two).hello(member=201, expected=2).closed


def test_snapshot_is_accepted_from_an_unknown_leader():
    cluster = leader_and_newcomer()
    one, two = cluster.members
    one.disk.snapshot = (META, b"x" * 100_000)
    two.leader = 1
    one.transport.send([InstallSnapshot(2, 1, 8, META)])
    cluster.run(1)
    assert [type(item) for item in two.messages] == [InstallSnapshot]
    assert one.events.snapshots == [(2, True)]
    # A snapshot is rejected from an unknown peer that has no message connection.
    raw = RawPeerClient(cluster, two).hello(member=9, expected=2, purpose=b"snapshot")
    assert raw.hello_response()["refusal"] == b"stranger"


def test_misaddressed_message_closes_an_outbound_connection():
    for message in (
        HEARTBEAT_RESPONSE._replace(sender=3),
        HEARTBEAT_RESPONSE._replace(to=3),
    ):
        cluster = leader_and_newcomer()
        one, _ = cluster.members
        (client, server) = cluster.streams(one, cluster.members[1])[0]
        server.protocol.send_batch(frame_message(encode_message(message)))
        cluster.run(0.01)
        assert client.lost
        assert one.messages == []


def test_raft_message_on_an_outbound_bootstrap_connection_closes_it():
    cluster = TransportCluster().start()
    one, two = cluster.members
    two.initial_members[1] = directory_id_of(1)
    found = []
    one.transport._dialer.dial(
        two.url, expected=2, purpose=ConnectionPurpose.BOOTSTRAP
    ).addCallback(found.append)
    cluster.run(0.01)
    _, _, server = cluster.network.connections[-1]
    server.protocol.send_batch(frame_message(encode_message(HEARTBEAT_RESPONSE)))
    cluster.run(0.01)
    assert found[0].closed
    assert one.messages == []


@pytest.mark.slow
def test_send_queue_of_an_inbound_connection_is_bounded():
    bound = 1 << 20
    cluster = leader_and_newcomer(
        PeerSettings(queue_bytes_max=bound, silent_pings_max=1000)
    )
    one, two = cluster.members
    (client, server) = cluster.streams(one, two)[0]
    client.reading = False
    for _ in range(300):
        two.transport.send([STORED] * 1000)
        cluster.run(0.001)
    send_queue = two.transport._listener.inbound_send_queue(1)
    assert bound / 2 < send_queue.unsent_bytes <= bound
    assert len(server.buffer) < 3 * BUFFER_BYTES
    # The queue drains once the peer reads again.
    client.read_again()
    cluster.run(0.5)
    assert send_queue.unsent_bytes == 0


def test_connecting_peer_that_sends_pings_without_reading_responses_is_disconnected():
    cluster = leader_and_newcomer(PeerSettings(silent_pings_max=1000))
    one, two = cluster.members
    (client, server) = cluster.streams(one, two)[0]
    client.reading = False
    two.transport.send([STORED] * 4000)
    cluster.run(0.01)
    assert server.protocol.full
    for _ in range(UNREAD_MAX):
        client.protocol.callRemote(Ping).addErrback(lambda _: None)
    cluster.run(0.01)
    assert not server.lost
    client.protocol.callRemote(Ping).addErrback(lambda _: None)
    cluster.run(0.01)
    assert server.lost


def test_long_stream_of_messages_from_the_accepting_side_causes_no_idle_timeout():
    cluster = leader_and_newcomer()
    one, two = cluster.members
    (client, _) = cluster.streams(one, two)[0]
    two.transport.send([STORED] * 20_000)
    cluster.run(5)
    assert len(one.messages) == 20_000
    assert not client.lost
    assert b"Received" in client.written


def test_burst_of_messages_on_a_fast_link_causes_only_one_keepalive():
    cluster = leader_and_newcomer()
    one, two = cluster.members
    (client, _) = cluster.streams(one, two)[0]
    for bursts in (1, 2):
        two.transport.send([STORED] * 4000)
        cluster.run(0.2)
        assert len(one.messages) == 4000 * bursts
        assert client.written.count(b"Received") == bursts


def test_wrong_url_of_a_new_member_does_not_disturb_other_peers(log_lines):
    # The URLs are unreachable, or lead to another member or a web server.
    cluster = TransportCluster(3).start()
    one, two, three = cluster.members

    class Babbler(RawPeerClient):
        def __init__(self):
            pass

        def buildProtocol(self, addr):
            return self

        def dataReceived(self, data):
            self.transport.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    cluster.network.listening["http://web:80"] = Babbler()
    cluster.network.unreachable.add("http://dark:2380")
    wrong = (two.url, "http://web:80", "http://dark:2380", "http://none:2380", "x")
    for member in cluster.members:
        member.transport.set_peers({1: (one.url,), 2: (two.url,), 3: (three.url,)})
        member.transport.set_peers(
            {1: (one.url,), 2: (two.url,), 3: (three.url,), 4: wrong}
        )
    attempts = len(cluster.network.attempts)
    for round_ in range(20):
        one.transport.send([HEARTBEAT._replace(to=item) for item in (2, 3, 4)])
        cluster.run(1)
        assert len(two.messages) == len(three.messages) == round_ + 1
    assert one.transport.connected_peers() == {2, 3}
    assert set(one.events.unreachable_ids) == {4}
    assert len(cluster.network.attempts) - attempts < 3 * 20 * len(wrong)
    output = [line for line in log_lines if "cannot connect to member 4" in line]
    assert len(output) < 3 * 8 * len(wrong)


def test_snapshot_chunk_on_a_connection_for_raft_messages_closes_the_connection():
    cluster = leader_and_newcomer()
    one, two = cluster.members
    (client, server) = cluster.streams(one, two)[0]
    client.protocol.callRemote(SnapshotChunk, content=b"x").addErrback(lambda _: None)
    cluster.run(0.01)
    assert server.lost
