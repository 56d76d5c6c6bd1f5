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
from tests.simulator.two_members import FakeMember, World, Writer, beat, url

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
def world():
    return World()


def test_messages_arrive_asynchronously_and_in_order(world):
    world.beat(*range(20))
    assert world.two.recorded == []
    world.timeline.run(1)
    assert world.two.recorded == [beat(number) for number in range(20)]
    assert world.network.counts.delivered == 20


def test_cut_link_drops_messages_one_way_and_reports_the_peer_unreachable_once(world):
    world.network.cut(1, 2)
    assert world.one.transport.connected_peers() == frozenset()
    world.beat(1, 2, 3)
    world.timeline.run(1)
    assert world.two.recorded == []
    assert world.one.recorded == [("unreachable", 2)]
    world.two.transport.send([Heartbeat(1, 2, 1, 0, 9)])
    world.timeline.run(2)
    assert world.one.recorded[1:] == [Heartbeat(1, 2, 1, 0, 9)]
    world.network.heal()
    assert world.one.transport.connected_peers() == {2}


def test_link_cut_drops_messages_in_flight(world):
    world.beat(1)
    world.network.cut(1, 2)
    world.timeline.run(1)
    assert world.two.recorded == []
    assert world.network.counts.cut == 1


def test_messages_to_unknown_members_are_dropped(world):
    world.one.transport.send([beat(1, to=9)])
    world.network.left(2)
    world.beat(1)
    world.timeline.run(1)
    assert world.one.recorded == [("unreachable", 2)]
    assert world.network.counts.cut == 1


def test_member_can_respond_over_an_inbound_connection(world):
    newcomer = FakeMember(world.network, 3)
    newcomer.transport.set_peers({})
    response = Heartbeat(1, 3, 1, 0, 1)
    newcomer.transport.send([response])
    world.one.transport.set_peers({3: (url(3),)})
    newcomer.transport.send([response])
    world.timeline.run(1)
    assert world.one.recorded == [], "unknown members are rejected"
    newcomer.strangers = True
    newcomer.transport.send([response])
    world.one.transport.send([beat(2, to=3)])
    world.timeline.run(2)
    assert world.one.recorded == [response]
    assert newcomer.recorded == [beat(2, to=3)]


def test_member_is_reachable_only_at_its_current_address(world):
    world.two.addresses = {"http://elsewhere:2380"}
    world.beat(1)
    assert world.one.transport.connected_peers() == frozenset()
    world.timeline.run(1)
    assert world.two.recorded == [beat(1)], "the inbound connection is used"
    world.two.transport.set_peers({1: ("http://wrong:2380",)})
    world.beat(2)
    world.timeline.run(2)
    assert world.two.recorded == [beat(1)]
    assert world.one.recorded == [("unreachable", 2)]
    world.one.transport.set_peers({2: ("http://elsewhere:2380",)})
    world.beat(3)
    world.timeline.run(3)
    assert world.two.recorded == [beat(1), beat(3)]


def test_message_in_flight_is_lost_when_receiver_restarts(world):
    world.beat(1)
    world.two.process.end()
    world.network.left(2)
    again = FakeMember(world.network, 2)
    world.timeline.run(1)
    assert again.recorded == []
    assert world.two.recorded == []


def test_links_drop_and_duplicate_messages_at_the_configured_rates(world):
    link = world.network.link(1, 2)
    link.drop = 0.5
    world.beat(*range(200))
    world.timeline.run(1)
    assert 60 < len(world.two.recorded) < 140
    link.drop, link.repeat = 0.0, 1.0
    world.two.recorded.clear()
    world.beat(7)
    world.timeline.run(2)
    assert world.two.recorded == [beat(7), beat(7)]


def test_link_reorders_messages_when_configured_to(world):
    link = world.network.link(1, 2)
    link.swap, link.jitter = 0.5, 0.1
    world.beat(*range(50))
    world.timeline.run(9)
    rounds = [message.round for message in world.two.recorded]
    assert sorted(rounds) == list(range(50))
    assert rounds != sorted(rounds)
    assert world.network.counts.reordered > 0


def test_removed_member_is_notified_and_its_messages_are_dropped(world):
    world.two.rejection = "you were removed"
    world.beat(1)
    world.timeline.run(1)
    assert world.two.recorded == []
    # The notification repeats, because the member keeps reconnecting.
    assert set(world.one.recorded) == {("removed", 2, "you were removed")}


def test_network_passes_each_message_through_its_observer_and_serialization_hooks(
    world,
):
    seen = []
    world.network.observer = seen.append
    world.network.wire = encode_and_decode
    world.beat(5)
    world.timeline.run(1)
    assert seen == world.two.recorded == [beat(5)]


def test_snapshot_data_is_stored_before_the_install_snapshot_message_is_delivered(
    world,
):
    content = bytes(range(256)) * 300
    world.one.reader = Reader(content)
    world.one.transport.send([install(), install()])
    world.timeline.run(1)
    (writer,) = world.two.writers
    assert writer.content == content
    assert writer.state == "committed"
    assert world.two.recorded == [InstallSnapshot(2, 1, 2, META)]
    assert world.one.recorded == [("sent", 2, True)]
    assert world.one.reader.closed


def test_snapshot_transfer_fails_when_receiver_exits(world):
    world.one.reader = Reader(bytes(100_000))
    world.network.link(1, 2).seconds = 0.1
    world.one.transport.send([install()])
    world.timeline.run(0.35)
    world.two.process.end()
    world.network.left(2)
    world.timeline.run(9)
    assert world.one.recorded == [("sent", 2, False)]
    assert world.one.reader.closed


def test_snapshot_transfer_is_aborted_when_sender_exits(world):
    world.one.reader = Reader(bytes(100_000))
    world.network.link(1, 2).seconds = 0.1
    world.one.transport.send([install()])
    world.timeline.run(0.35)
    world.one.process.end()
    world.network.left(1)
    world.timeline.run(9)
    assert world.two.writers[0].state == "aborted"
    assert world.two.recorded == []


def test_snapshot_transfer_fails_on_link_cut_and_can_be_retried(world):
    world.one.reader = Reader(bytes(100_000))
    world.network.link(1, 2).seconds = 0.1
    world.one.transport.send([install()])
    world.timeline.run(0.35)
    world.network.cut(2, 1)
    world.timeline.run(9)
    assert world.two.writers[0].state == "aborted"
    assert world.one.recorded == [("sent", 2, False)]
    world.network.heal()
    world.one.reader = Reader(b"again")
    world.one.transport.send([install()])
    world.timeline.run(19)
    assert world.two.writers[1].content == b"again"


def test_snapshot_whose_last_chunk_cannot_be_read_is_not_stored_by_the_receiver(world):
    last = Deferred()
    world.one.reader = Reader(b"")
    world.one.reader.read = lambda size: last
    world.one.transport.send([install()])
    world.timeline.run(1)
    world.two.process.end()
    world.network.left(2)
    last.callback(b"")
    world.timeline.run(2)
    assert world.two.writers[0].state == "open"
    assert world.one.recorded == [("sent", 2, False)]


def test_missing_snapshot_is_reported_as_a_failed_transfer(world):
    world.one.transport.send([install()])
    world.timeline.run(1)
    assert world.one.recorded == [("sent", 2, False)]


def test_snapshot_to_stopped_member_is_reported_as_failed(world):
    world.network.left(2)
    world.one.transport.send([install()])
    world.timeline.run(1)
    assert world.one.recorded == [("sent", 2, False)]


def test_slow_receiver_delays_a_snapshot_without_failing_it(world):
    waiting = Deferred()
    world.one.reader = Reader(b"content")
    world.two.receive_snapshot = lambda meta, size: writer
    writer = Writer()
    writer.commit = lambda: waiting
    world.one.transport.send([install()])
    world.timeline.run(5)
    assert world.one.recorded == []
    waiting.callback(None)
    world.timeline.run(6)
    assert world.one.recorded == [("sent", 2, True)]
