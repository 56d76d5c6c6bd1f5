"""Raft messages between members: ordering, limits, timeouts and reconnection."""

import itertools

import pytest
from twisted.internet.defer import fail
from twisted.protocols import amp

from kvd.raft.messages import AppendEntries, Entry, EntryKind, Heartbeat, RequestVote
from kvd.replica.transport.commands import PAYLOAD_BYTES_MAX, MessageBatch, Ping
from kvd.replica.transport.listener import PeerListener
from kvd.replica.transport.message_stream import encode_batch_box
from kvd.replica.transport.send_queue import SendQueue
from kvd.replica.transport.settings import PeerSettings
from tests.unit.replica.transport.network import BUFFER_BYTES, Member, TransportCluster


def heartbeat(number, to=2, sender=1, term=1):
    return Heartbeat(to, sender, term, 0, number)


def append(data, index=1, to=2, sender=1, term=1):
    entry = Entry(index, term, EntryKind.NORMAL, data)
    return AppendEntries(to, sender, term, index - 1, term, (entry,), 0)


def test_members_connect_and_exchange_messages_both_ways():
    cluster = TransportCluster(3).start()
    one, two, three = cluster.members
    assert one.transport.connected_peers() == {2, 3}
    assert two.transport.connected_peers() == {1, 3}
    vote = RequestVote(2, 1, 5, 10, 4, True, False)
    one.transport.send([vote, heartbeat(1, to=3)])
    two.transport.send([heartbeat(2, to=1, sender=2)])
    assert two.messages == []
    cluster.run(0)
    cluster.run(0.001)
    assert two.messages == [vote]
    assert three.messages == [heartbeat(1, to=3)]
    assert one.messages == [heartbeat(2, to=1, sender=2)]


def test_traffic_statistics_are_kept_per_peer():
    cluster = TransportCluster(3).start()
    one, two, three = cluster.members
    one.transport.send([append(b"x" * 1000), append(b"", to=3)])
    cluster.run(1.0)  # Long enough for a ping in each direction.
    notified = one.transport.peer_metrics()
    assert [item.member_id for item in notified] == [2, 3]
    assert all(item.connected for item in notified)
    assert 1000 < notified[0].counts.sent_bytes < 1200
    assert 0 < notified[1].counts.sent_bytes < 200
    assert sum(notified[0].counts.round_trip_seconds.counts) > 0
    (received, _) = two.transport.peer_metrics()
    assert received.received_bytes > 1000
    (client, server) = cluster.streams(one, two)[0]
    server.reading = False
    one.transport.send([append(bytes(1 << 20))])
    # A message to an unknown member does not count as dropped.
    one.transport.send([heartbeat(1, to=9)])
    cluster.run(0.01)
    waits = one.transport.peer_metrics()[0].unsent_bytes
    assert (1 << 20) - 4 * BUFFER_BYTES < waits < 1 << 20
    urgent = one.transport.peer_metrics()[0].counts.sent_bytes
    one.transport.send([heartbeat(2)])
    assert one.transport.peer_metrics()[0].counts.sent_bytes > urgent
    client.protocol.drop("a cut")
    cluster.streams(two, one)[0][0].protocol.drop("the way back, too")
    cluster.run(0)
    one.transport.send([heartbeat(3)])
    counts = one.transport.peer_metrics()[0].counts
    assert (counts.disconnections, counts.dropped) == (1, 1)
    # Bytes from closed connections stay in the total until the member is removed.
    before = two.transport.peer_metrics()[0].received_bytes
    cluster.run(2)
    assert two.transport.peer_metrics()[0].received_bytes > before > 1000
    two.set_known_peers(two, three)
    two.set_known_peers(one, two, three)
    cluster.run(0.001)
    assert two.transport.peer_metrics()[0].received_bytes < 1000


def test_messages_of_one_reactor_iteration_share_one_amp_box():
    cluster = TransportCluster().start()
    one, two = cluster.members
    (client, _server) = cluster.streams(one, two)[0]
    before = len(client.written)
    for number in range(50):
        one.transport.send([heartbeat(number)])
    cluster.run(0.01)
    assert [item.round for item in two.messages] == list(range(50))
    boxes = bytes(client.written[before:])
    assert boxes.count(b"\0\x05Batch") == 1


def test_flush_writes_queued_messages_immediately():
    cluster = TransportCluster().start()
    one, two = cluster.members
    (client, _server) = cluster.streams(one, two)[0]
    one.transport.send([append(b"early")])
    assert b"early" not in client.written
    one.transport.flush()
    assert b"early" in client.written
    cluster.run(0.01)
    assert two.messages == [append(b"early")]


def test_encoded_message_batch_matches_twisteds_amp_serialization():
    chunk = bytes(range(256)) * 3
    box = MessageBatch.makeArguments({"piece": chunk}, None)
    box[b"_command"] = b"Batch"
    assert encode_batch_box(chunk) == box.serialize()
    assert encode_batch_box(memoryview(chunk)) == box.serialize()


def test_append_larger_than_an_amp_box_is_chunked():
    # The snapshot case is in test_snapshot_sender.py.
    cluster = TransportCluster().start()
    one, two = cluster.members
    value = bytes(range(256)) * (9 * 4096)
    assert len(value) == 9 << 20
    message = append(value)
    one.transport.send([heartbeat(1), message, heartbeat(2)])
    cluster.run(0.1)
    assert two.messages == [heartbeat(1), message, heartbeat(2)]


def test_message_batch_encoder_rejects_a_payload_over_the_amp_size_limit():
    # Without chunking, the length would not fit in AMP's two-byte prefix.
    cluster = TransportCluster().start()
    one, two = cluster.members
    assert PAYLOAD_BYTES_MAX < 65_536
    with pytest.raises(Exception, match="format requires"):
        encode_batch_box(bytes(65_536))
    one.transport.send([append(bytes(70_000))])
    cluster.run(0.01)
    assert len(two.messages) == 1


def test_large_message_is_written_in_chunks_so_the_write_buffer_stays_bounded():
    cluster = TransportCluster().start()
    one, two = cluster.members
    one.transport.send([append(bytes(9 << 20))])
    cluster.run(0.1)
    assert len(two.messages) == 1
    (client, _server) = cluster.streams(one, two)[0]
    assert client.buffer_max_seen <= BUFFER_BYTES + PAYLOAD_BYTES_MAX + 100


def test_messages_stay_ordered_when_a_peer_reconnects():
    # The second connection replaces the first, whose late data is ignored.
    cluster = TransportCluster().start()
    one, two = cluster.members
    one.transport.send([heartbeat(1)])
    cluster.run(0.01)
    (client, server) = cluster.streams(one, two)[0]
    client.cut = server.cut = True  # The next messages get stuck in the network.
    one.transport.send([heartbeat(2), heartbeat(3)])
    cluster.run(0.01)
    stuck = bytes(client.buffer)
    assert stuck
    client.protocol.drop("the dialer gave it up")
    cluster.run(1)
    assert len(cluster.streams(one, two)) == 2
    one.transport.send([heartbeat(4)])
    cluster.run(0.01)
    assert server.lost
    server.protocol.dataReceived(stuck)  # The stuck data finally arrives.
    one.transport.send([heartbeat(5)])
    cluster.run(0.01)
    assert [item.round for item in two.messages] == [1, 4, 5]


def test_planted_bug_leaving_a_reconnected_peers_old_connection_open_is_caught(
    monkeypatch,
):
    # A planted bug: the listener leaves the old connection open.
    def hello_accepted(self, connection):
        self._awaiting_hello.pop(connection, None)
        self._peers[connection.member_id].dial_now()

    monkeypatch.setattr(PeerListener, "hello_accepted", hello_accepted)
    with pytest.raises(AssertionError):
        test_messages_stay_ordered_when_a_peer_reconnects()


def test_queued_messages_are_not_resent_after_a_reconnect():
    cluster = TransportCluster().start()
    one, two = cluster.members
    (_client, server) = cluster.streams(one, two)[0]
    server.reading = False
    big = [append(bytes(100_000), index=item) for item in range(1, 6)]
    one.transport.send(big)
    cluster.run(0.01)
    server.abortConnection()
    cluster.run(1)
    assert one.transport.connected_peers() == {2}
    one.transport.send([heartbeat(9)])
    cluster.run(0.01)
    assert two.messages == [heartbeat(9)]
    assert one.events.unreachable_ids == [2]


def test_half_open_peer_connection_is_detected():
    # Neither a FIN nor a RST arrives, and pings get no response.
    settings = PeerSettings(ping_seconds=0.1, silent_pings_max=3)
    cluster = TransportCluster(settings=settings).start()
    one, two = cluster.members
    cluster.run(5)
    assert one.transport.connected_peers() == {2}
    assert len(cluster.network.connections) == 2
    for _, client, server in cluster.network.connections:
        client.cut = server.cut = True
    del cluster.network.listening[one.url], cluster.network.listening[two.url]
    cluster.run(0.25)
    assert one.transport.connected_peers() == {2}
    cluster.run(0.25)
    assert one.transport.connected_peers() == frozenset()
    assert two.transport.connected_peers() == frozenset()
    assert one.events.unreachable_ids == [2]
    cluster.run(0.2)  # The acceptors allow one more ping interval.
    assert not one.transport._listener._connections
    assert not two.transport._listener._connections


def test_local_process_pause_does_not_trigger_the_idle_timeout():
    cluster = TransportCluster().start()
    one, _two = cluster.members
    cluster.clock.advance(
        60
    )  # One clock jump makes every timer late, with no data read.
    cluster.run(3)
    assert one.transport.connected_peers() == {2}
    assert len(cluster.network.connections) == 2


def test_large_batch_on_a_slow_link_does_not_trigger_the_idle_timeout():
    settings = PeerSettings(ping_seconds=0.1, silent_pings_max=3)
    cluster = TransportCluster(settings=settings).start()
    one, two = cluster.members
    (_client, server) = cluster.streams(one, two)[0]
    one.transport.send([append(bytes(9 << 20))])
    for _ in range(80):  # At most 256 KiB per 0.2 s, so pings queue behind the batch.
        for _ in range(4):
            server.other._move()
        server.reading = False
        cluster.run(0.2)
        server.reading = True
    server.read_again()
    cluster.run(0.1)
    assert len(two.messages) == 1
    assert len(cluster.streams(one, two)) == 1


def test_responses_are_received_while_the_write_buffer_is_full():
    cluster = TransportCluster().start()
    one, two = cluster.members
    (client, server) = cluster.streams(one, two)[0]
    connection = client.protocol
    cluster.run(0.7)
    server.reading = False
    one.transport.send([append(bytes(1 << 20))])
    cluster.run(0.01)
    assert connection.full
    received = []
    connection.callRemote(Ping).addCallback(received.append)
    server.protocol.sendBox(amp.AmpBox(_answer=b"%x" % connection._counter))
    cluster.run(0.01)
    assert received == [{"history": None}]


def test_heartbeats_bypass_large_appends_on_a_slow_link():
    cluster = TransportCluster(settings=PeerSettings(silent_pings_max=1000)).start()
    one, two = cluster.members
    (client, server) = cluster.streams(one, two)[0]
    server.reading = False
    one.transport.send([append(bytes(9 << 20)), append(b"second", index=2)])
    cluster.run(0.01)
    assert client.protocol.full
    vote = RequestVote(2, 1, 5, 10, 4, True, False)
    one.transport.send([heartbeat(1), append(b"third", index=3), vote])
    server.reading = True
    for _ in range(6):  # Deliver about one chunk each, a small part of the total.
        client._move()
    server.reading = False
    assert two.messages == [heartbeat(1), vote]
    server.read_again()
    cluster.run(1)
    assert [item.entries[0].index for item in two.messages[2:]] == [1, 2, 3]


def test_number_of_heartbeats_written_to_a_full_socket_buffer_is_limited():
    cluster = TransportCluster(settings=PeerSettings(silent_pings_max=1000)).start()
    one, two = cluster.members
    (client, server) = cluster.streams(one, two)[0]
    server.reading = False
    one.transport.send([append(bytes(1 << 20))])
    cluster.run(0.01)
    before = len(client.buffer)
    for number in range(5000):
        one.transport.send([heartbeat(number)])
    cluster.run(0.01)
    assert len(client.buffer) - before < 20_000
    assert one.events.unreachable_ids == [2]
    server.read_again()
    cluster.run(0.1)
    one.transport.send([heartbeat(5000)])
    cluster.run(0.1)
    assert two.messages[-1] == heartbeat(5000)
    assert len(two.messages) == 1 + 100 + 1


def test_memory_for_a_peer_that_does_not_read_is_bounded():
    # A follower that does not read uses at most its queue and one TCP buffer.
    bound = 2 << 20
    settings = PeerSettings(queue_bytes_max=bound, silent_pings_max=1000)
    cluster = TransportCluster(settings=settings).start()
    one, two = cluster.members
    (client, server) = cluster.streams(one, two)[0]
    server.reading = False
    peer = one.transport._peers[2]
    sent, was_congested = 199, False
    for index in range(1, sent + 1):
        one.transport.send([append(bytes(50_000), index=index)])
        cluster.run(0.001)
        held = peer.unsent_bytes + len(client.buffer)
        assert held <= bound + BUFFER_BYTES + 2 * PAYLOAD_BYTES_MAX
        if one.events.unreachable_ids:
            assert was_congested
        was_congested = one.transport.is_congested(2)
    assert held > bound / 2
    assert set(one.events.unreachable_ids) == {2}
    # After recovery, the queued messages arrive in order, followed by new ones.
    server.read_again()
    cluster.run(0.1)
    one.transport.send([heartbeat(7)])
    cluster.run(0.1)
    indexes = [item.entries[0].index for item in two.messages[:-1]]
    assert indexes == list(range(1, len(indexes) + 1))
    assert len(indexes) < sent - 100
    assert not one.transport.is_congested(2)
    assert two.messages[-1] == heartbeat(7)


@pytest.mark.source_only("patches compiled code")
def test_planted_bug_with_an_unbounded_send_queue_is_caught(monkeypatch):
    def enqueue(self, message):
        self._queue.append(message)
        self._queued_bytes += len(message)
        return True

    monkeypatch.setattr(SendQueue, "enqueue", enqueue)
    with pytest.raises(AssertionError):
        test_memory_for_a_peer_that_does_not_read_is_bounded()


def test_empty_send_queue_accepts_one_message_larger_than_its_size_limit():
    cluster = TransportCluster(settings=PeerSettings(queue_bytes_max=1000)).start()
    one, two = cluster.members
    one.transport.send([append(bytes(5000)), append(bytes(5000), index=2)])
    cluster.run(0.01)
    assert len(two.messages) == 1
    assert one.events.unreachable_ids == [2]


def test_oversized_message_is_dropped_by_the_sender(log_lines):
    settings = PeerSettings(message_bytes_max=10_000)
    cluster = TransportCluster(settings=settings).start()
    one, two = cluster.members
    one.transport.send([append(bytes(20_000)), heartbeat(1)])
    cluster.run(0.01)
    assert two.messages == [heartbeat(1)]
    assert one.events.unreachable_ids == [2]
    assert len(cluster.streams(one, two)) == 1
    assert any("too large" in line for line in log_lines)


def test_messages_to_unknown_and_unconnected_members_are_dropped():
    cluster = TransportCluster()
    one, two = cluster.members
    one.set_known_peers(two)
    one.transport.start()
    one.transport.send([heartbeat(1), heartbeat(1, to=99)])
    # Events are never reported from within send().
    assert one.events.unreachable_ids == []
    cluster.run(0)
    assert one.events.unreachable_ids == [2]


def test_reconnect_delay_grows_with_jitter_up_to_a_maximum():
    cluster = TransportCluster()
    one, two = cluster.members
    chances = iter([0.0, 1.0] * 1000)
    one = Member(cluster.network, 1, random=lambda: next(chances))
    one.set_known_peers(two)
    del cluster.network.listening[two.url]
    one.transport.start()
    cluster.run(60)
    times = [at for at, _ in cluster.network.attempts]
    waits = [round(b - a, 4) for a, b in itertools.pairwise(times)]
    assert waits[:6] == [0.025, 0.1, 0.1, 0.4, 0.4, 1.6]
    assert set(waits[6:]) == {1.0, 2.0}


def test_each_url_of_a_peer_is_tried_without_a_backoff_delay_in_between():
    cluster = TransportCluster()
    one, two = cluster.members
    two.set_known_peers(one).transport.start()
    one.transport.set_peers({2: ("http://gone:1", "nonsense", two.url)})
    one.transport.start()
    cluster.run(0.01)
    assert one.transport.connected_peers() == {2}
    assert [url for _, url in cluster.network.attempts if "gone" in url]


def test_unresponsive_connection_attempt_times_out():
    cluster = TransportCluster()
    one, two = cluster.members
    cluster.network.unreachable.add(two.url)
    one.set_known_peers(two).transport.start()
    cluster.run(2.9)
    assert len(cluster.network.attempts) == 1
    cluster.run(0.2)
    assert len(cluster.network.attempts) == 2
    cluster.network.unreachable.clear()
    two.set_known_peers(one).transport.start()
    cluster.run(5)
    assert one.transport.connected_peers() == {2}


def test_inbound_connection_cancels_the_reconnect_backoff():
    settings = PeerSettings(backoff_first_seconds=60, backoff_max_seconds=60)
    cluster = TransportCluster(settings=settings)
    one, two = cluster.members
    one.set_known_peers(two).transport.start()
    cluster.run(1)
    assert one.transport.connected_peers() == frozenset()
    two.set_known_peers(one).transport.start()
    cluster.run(0.1)
    assert two.transport.connected_peers() == {1}
    assert one.transport.connected_peers() == {2}


def test_short_lived_connections_do_not_cause_a_reconnect_storm():
    cluster = TransportCluster().start()
    one, two = cluster.members
    for _ in range(300):
        for _, _, server in cluster.network.connections:
            if not server.lost:
                server.abortConnection()
        cluster.run(0.1)
    assert len(cluster.streams(one, two)) < 40


def test_new_peer_url_is_dialed_once_the_connection_is_lost():
    cluster = TransportCluster().start()
    one, two = cluster.members
    elsewhere = "http://elsewhere:2380"
    one.transport.set_peers({2: (two.url,)})
    cluster.run(1)
    assert len(cluster.streams(one, two)) == 1  # nothing changed
    one.transport.set_peers({2: (two.url, elsewhere)})
    cluster.run(1)
    assert len(cluster.streams(one, two)) == 1  # The current URL is still listed.
    one.transport.set_peers({2: (elsewhere,)})
    cluster.run(1)
    assert one.transport.connected_peers() == {2}
    cluster.streams(one, two)[0][0].protocol.drop("the peer restarts")
    cluster.network.listening[elsewhere] = two.transport.factory
    cluster.run(3)
    assert one.transport.connected_peers() == {2}
    assert cluster.network.connections[-1][0] == elsewhere
    one.transport.send([heartbeat(1)])
    cluster.run(0.1)
    assert two.messages == [heartbeat(1)]


def test_new_peer_urls_interrupt_a_connection_attempt():
    cluster = TransportCluster()
    one, two = cluster.members
    two.set_known_peers(one).transport.start()
    elsewhere = "http://elsewhere:2380"
    cluster.network.unreachable.add(elsewhere)
    one.transport.set_peers({2: (elsewhere,)})
    one.transport.start()
    cluster.run(1)
    one.transport.set_peers({2: (two.url,)})
    cluster.run(0.01)
    assert one.transport.connected_peers() == {2}


def test_peer_without_urls_is_dialed_once_it_has_one():
    cluster = TransportCluster()
    one, two = cluster.members
    two.set_known_peers(one).transport.start()
    one.transport.set_peers({2: ()})
    one.transport.start()
    cluster.run(10)
    assert cluster.network.attempts[0][1] == one.url  # Only member 2 has dialed.
    one.transport.set_peers({2: (two.url,)})
    cluster.run(0.01)
    assert one.transport.connected_peers() == {2}


def test_stop_flushes_queued_messages_and_reports_no_more_events():
    cluster = TransportCluster().start()
    one, two = cluster.members
    stopped = []
    one.transport.send([heartbeat(1)])
    one.transport.stop().addCallback(stopped.append)
    assert stopped == []
    cluster.run(0.1)
    assert stopped == [None]
    assert two.messages == [heartbeat(1)]
    two.transport.send([heartbeat(2, to=1, sender=2)])
    cluster.run(10)
    assert one.messages == []
    assert one.events.unreachable_ids == []
    assert two.events.unreachable_ids
    two.transport.stop()
    cluster.run(10)
    assert cluster.clock.getDelayedCalls() == []


def test_stop_does_not_wait_for_a_peer_that_reads_nothing():
    cluster = TransportCluster().start()
    one, two = cluster.members
    (_client, server) = cluster.streams(one, two)[0]
    server.reading = False
    one.transport.send([append(bytes(1 << 20))])
    cluster.run(0.01)
    stopped = []
    one.transport.stop().addCallback(stopped.append)
    cluster.run(1.9)
    assert stopped == []
    cluster.run(0.2)
    assert stopped == [None]


def test_removed_peer_receives_no_new_messages():
    cluster = TransportCluster().start()
    one, two = cluster.members
    one.transport.send([heartbeat(1)])
    one.transport.set_peers({})
    cluster.run(0.1)
    assert two.messages == [heartbeat(1)]
    one.transport.send([heartbeat(2)])
    cluster.run(0.1)
    assert heartbeat(2) not in two.messages
    assert one.transport.connected_peers() == frozenset()


def test_closing_a_connection_mid_batch_stops_message_delivery():
    # The node may remove a peer while it is handling one of that peer's messages.
    cluster = TransportCluster().start()
    one, two = cluster.members

    def received(message):
        two.events.messages.append(message)
        two.transport.set_peers({})

    two.events.message_received = received
    one.transport.send([heartbeat(1), heartbeat(2), heartbeat(3)])
    cluster.run(0.01)
    assert two.messages == [heartbeat(1)]


def test_unexpected_endpoint_error_counts_as_a_failed_attempt(log_lines):
    cluster = TransportCluster()
    one, two = cluster.members

    class Broken:
        def connect(self, factory):
            return fail(OSError("no route"))

    one.transport._dialer._connect = lambda url: Broken()
    one.set_known_peers(two).transport.start()
    cluster.run(1)
    assert any("OSError: no route" in line for line in log_lines)
    assert one.transport.connected_peers() == frozenset()


def test_stopped_peer_connection_drops_messages_and_can_be_closed_twice():
    cluster = TransportCluster().start()
    one, two = cluster.members
    peer = one.transport._peers[2]
    connection = peer.connection
    peer.stop()
    one.transport.send([heartbeat(1)])
    cluster.run(0.01)
    ends = []
    connection.finish("twice").addCallback(ends.append)
    assert ends == [None]
    assert two.messages == []
