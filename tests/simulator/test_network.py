"""Tests the simulated network between two fake members that record their events."""

import pytest
from twisted.internet.defer import Deferred, succeed

from kvd.raft.messages import (
    Configuration,
    Heartbeat,
    InstallSnapshot,
    SnapshotMeta,
)
from tests.simulator.transport import encode_and_decode
from tests.simulator.two_members import FakeMember, MemberPair, Writer, beat, url

META = SnapshotMeta(7, 2, Configuration(frozenset((1, 2))))


class Reader:
    def __init__(self, content):
        self.meta = META
        self.size = len(content)
        self._content = content
        self.closed = False

    def read(self, size):
        chunk, self._content = self._content[:size], self._content[size:]
        return succeed(chunk)

    def close(self):
        self.closed = True


def install():
    meta = SnapshotMeta(3, 1, Configuration())
    return InstallSnapshot(to=2, sender=1, term=2, meta=meta)


@pytest.fixture
def pair():
    return MemberPair()


def test_messages_arrive_asynchronously_and_in_order(pair):
    pair.beat(*range(20))
    assert pair.two.recorded == []
    pair.virtual_time.run(1)
    assert pair.two.recorded == [beat(number) for number in range(20)]
    assert pair.network.counts.delivered == 20


def test_cut_link_drops_messages_one_way_and_reports_the_peer_unreachable_once(pair):
    pair.network.cut(1, 2)
    assert pair.one.transport.connected_peers() == frozenset()
    pair.beat(1, 2, 3)
    pair.virtual_time.run(1)
    assert pair.two.recorded == []
    assert pair.one.recorded == [("unreachable", 2)]
    pair.two.transport.send([Heartbeat(1, 2, 1, 0, 9)])
    pair.virtual_time.run(2)
    assert pair.one.recorded[1:] == [Heartbeat(1, 2, 1, 0, 9)]
    pair.network.heal()
    assert pair.one.transport.connected_peers() == {2}


def test_link_cut_drops_messages_in_flight(pair):
    pair.beat(1)
    pair.network.cut(1, 2)
    pair.virtual_time.run(1)
    assert pair.two.recorded == []
    assert pair.network.counts.cut == 1


def test_messages_to_unknown_members_are_dropped(pair):
    pair.one.transport.send([beat(1, to=9)])
    pair.network.left(2)
    pair.beat(1)
    pair.virtual_time.run(1)
    assert pair.one.recorded == [("unreachable", 2)]
    assert pair.network.counts.cut == 1


def test_member_can_respond_over_an_inbound_connection(pair):
    newcomer = FakeMember(pair.network, 3)
    newcomer.transport.set_peers({})
    response = Heartbeat(1, 3, 1, 0, 1)
    newcomer.transport.send([response])
    pair.one.transport.set_peers({3: (url(3),)})
    newcomer.transport.send([response])
    pair.virtual_time.run(1)
    assert pair.one.recorded == [], "unknown members are rejected"
    newcomer.accepts_unknown_peers = True
    newcomer.transport.send([response])
    pair.one.transport.send([beat(2, to=3)])
    pair.virtual_time.run(2)
    assert pair.one.recorded == [response]
    assert newcomer.recorded == [beat(2, to=3)]


def test_member_is_reachable_only_at_its_current_address(pair):
    pair.two.addresses = {"http://elsewhere:2380"}
    pair.beat(1)
    assert pair.one.transport.connected_peers() == frozenset()
    pair.virtual_time.run(1)
    assert pair.two.recorded == [beat(1)], "the inbound connection is used"
    pair.two.transport.set_peers({1: ("http://wrong:2380",)})
    pair.beat(2)
    pair.virtual_time.run(2)
    assert pair.two.recorded == [beat(1)]
    assert pair.one.recorded == [("unreachable", 2)]
    pair.one.transport.set_peers({2: ("http://elsewhere:2380",)})
    pair.beat(3)
    pair.virtual_time.run(3)
    assert pair.two.recorded == [beat(1), beat(3)]


def test_message_in_flight_is_lost_when_receiver_restarts(pair):
    pair.beat(1)
    pair.two.process.end()
    pair.network.left(2)
    again = FakeMember(pair.network, 2)
    pair.virtual_time.run(1)
    assert again.recorded == []
    assert pair.two.recorded == []


def test_links_drop_and_duplicate_messages_at_the_configured_rates(pair):
    link = pair.network.link(1, 2)
    link.drop = 0.5
    pair.beat(*range(200))
    pair.virtual_time.run(1)
    assert 60 < len(pair.two.recorded) < 140
    link.drop, link.repeat = 0.0, 1.0
    pair.two.recorded.clear()
    pair.beat(7)
    pair.virtual_time.run(2)
    assert pair.two.recorded == [beat(7), beat(7)]


def test_link_reorders_messages_when_configured_to(pair):
    link = pair.network.link(1, 2)
    link.swap, link.jitter = 0.5, 0.1
    pair.beat(*range(50))
    pair.virtual_time.run(9)
    rounds = [message.round for message in pair.two.recorded]
    assert sorted(rounds) == list(range(50))
    assert rounds != sorted(rounds)
    assert pair.network.counts.reordered > 0


def test_removed_member_is_notified_and_its_messages_are_dropped(pair):
    pair.two.rejection = "you were removed"
    pair.beat(1)
    pair.virtual_time.run(1)
    assert pair.two.recorded == []
    # The notification repeats, because the member keeps reconnecting.
    assert set(pair.one.recorded) == {("removed", 2, "you were removed")}


def test_network_passes_each_message_through_its_observer_and_serialization_hooks(
    pair,
):
    seen = []
    pair.network.observer = seen.append
    pair.network.wire = encode_and_decode
    pair.beat(5)
    pair.virtual_time.run(1)
    assert seen == pair.two.recorded == [beat(5)]


def test_snapshot_data_is_stored_before_the_install_snapshot_message_is_delivered(
    pair,
):
    content = bytes(range(256)) * 300
    pair.one.reader = Reader(content)
    pair.one.transport.send([install(), install()])
    pair.virtual_time.run(1)
    (writer,) = pair.two.writers
    assert writer.content == content
    assert writer.state == "committed"
    assert pair.two.recorded == [InstallSnapshot(2, 1, 2, META)]
    assert pair.one.recorded == [("sent", 2, True)]
    assert pair.one.reader.closed


def test_snapshot_transfer_fails_when_receiver_exits(pair):
    pair.one.reader = Reader(bytes(100_000))
    pair.network.link(1, 2).seconds = 0.1
    pair.one.transport.send([install()])
    pair.virtual_time.run(0.35)
    pair.two.process.end()
    pair.network.left(2)
    pair.virtual_time.run(9)
    assert pair.one.recorded == [("sent", 2, False)]
    assert pair.one.reader.closed


def test_snapshot_transfer_is_aborted_when_sender_exits(pair):
    pair.one.reader = Reader(bytes(100_000))
    pair.network.link(1, 2).seconds = 0.1
    pair.one.transport.send([install()])
    pair.virtual_time.run(0.35)
    pair.one.process.end()
    pair.network.left(1)
    pair.virtual_time.run(9)
    assert pair.two.writers[0].state == "aborted"
    assert pair.two.recorded == []


def test_snapshot_transfer_fails_on_link_cut_and_can_be_retried(pair):
    pair.one.reader = Reader(bytes(100_000))
    pair.network.link(1, 2).seconds = 0.1
    pair.one.transport.send([install()])
    pair.virtual_time.run(0.35)
    pair.network.cut(2, 1)
    pair.virtual_time.run(9)
    assert pair.two.writers[0].state == "aborted"
    assert pair.one.recorded == [("sent", 2, False)]
    pair.network.heal()
    pair.one.reader = Reader(b"again")
    pair.one.transport.send([install()])
    pair.virtual_time.run(19)
    assert pair.two.writers[1].content == b"again"


def test_snapshot_whose_last_chunk_cannot_be_read_is_not_stored_by_the_receiver(pair):
    last = Deferred()
    pair.one.reader = Reader(b"")
    pair.one.reader.read = lambda size: last
    pair.one.transport.send([install()])
    pair.virtual_time.run(1)
    pair.two.process.end()
    pair.network.left(2)
    last.callback(b"")
    pair.virtual_time.run(2)
    assert pair.two.writers[0].state == "open"
    assert pair.one.recorded == [("sent", 2, False)]


def test_missing_snapshot_is_reported_as_a_failed_transfer(pair):
    pair.one.transport.send([install()])
    pair.virtual_time.run(1)
    assert pair.one.recorded == [("sent", 2, False)]


def test_snapshot_to_stopped_member_is_reported_as_failed(pair):
    pair.network.left(2)
    pair.one.transport.send([install()])
    pair.virtual_time.run(1)
    assert pair.one.recorded == [("sent", 2, False)]


def test_slow_receiver_delays_a_snapshot_without_failing_it(pair):
    waiting = Deferred()
    pair.one.reader = Reader(b"content")
    pair.two.receive_snapshot = lambda meta, size: writer
    writer = Writer()
    writer.commit = lambda: waiting
    pair.one.transport.send([install()])
    pair.virtual_time.run(5)
    assert pair.one.recorded == []
    waiting.callback(None)
    pair.virtual_time.run(6)
    assert pair.one.recorded == [("sent", 2, True)]
