"""The Hello handshake with unknown peers, other clusters and removed members."""

import pytest
from twisted.internet.task import Clock
from twisted.protocols import amp

from kvd.errors import RejectionCode
from kvd.raft.codec import encode_message
from kvd.raft.messages import Heartbeat, InstallSnapshot, RequestVote
from kvd.replica.transport.commands import ConnectionPurpose, Hello
from kvd.replica.transport.inbound_connection import InboundConnection
from kvd.replica.transport.listener import REJECTION_LOG_SECONDS, PeerListener
from kvd.replica.transport.message_stream import encode_batch_box, frame_message
from kvd.replica.transport.settings import PROTOCOL_VERSION, PeerSettings
from tests.unit.replica.transport.network import META, Member, Network, TransportCluster
from tests.unit.replica.transport.raw_peer import RawPeerClient


def vote(**changes):
    return RequestVote(1, 2, 1_000_000, 5, 5, False, True)._replace(**changes)


def test_unauthenticated_peer_cannot_change_the_raft_term():
    # No Raft data is decoded before the Hello is accepted.
    cluster = TransportCluster().start()
    one, _two = cluster.members
    box = encode_batch_box(frame_message(encode_message(vote())))
    assert RawPeerClient(cluster, one).write(box).closed
    assert RawPeerClient(cluster, one).hello(cluster=0xC2).write(box).closed
    assert RawPeerClient(cluster, one).hello(member=77).write(box).closed
    assert RawPeerClient(cluster, one).hello(expected=3).write(box).closed
    assert RawPeerClient(cluster, one).hello(newest=9, oldest=9).write(box).closed
    assert one.messages == []
    # As a control, the same bytes are delivered after a valid Hello.
    good = RawPeerClient(cluster, one).hello().write(box)
    assert not good.closed
    assert one.messages == [vote()]


def test_peer_that_has_the_id_of_this_member_is_rejected():
    cluster = TransportCluster().start()
    one, _two = cluster.members
    response = RawPeerClient(cluster, one).hello(member=1).hello_response()
    assert response["refusal"] == RejectionCode.OTHER_MEMBER.value


def test_every_connection_of_a_former_member_is_closed():
    cluster = TransportCluster().start()
    one, _two = cluster.members
    purpose = ConnectionPurpose.SNAPSHOT.value
    clients = [RawPeerClient(cluster, one).hello(purpose=purpose) for _ in range(2)]
    assert not any(client.closed for client in clients)
    one.transport.set_peers({})
    cluster.run(0.1)
    assert all(client.closed for client in clients)


def test_planted_bug_accepting_every_handshake_is_caught(monkeypatch):
    monkeypatch.setattr(PeerListener, "check_hello", lambda self, hello: None)
    with pytest.raises((AssertionError, KeyError)):
        test_unauthenticated_peer_cannot_change_the_raft_term()


def test_planted_bug_skipping_the_handshake_is_caught(monkeypatch):
    was = InboundConnection.command_received

    def command_received(self, name, box):
        self.member_id = self.member_id or 2
        was(self, name, box)

    monkeypatch.setattr(InboundConnection, "command_received", command_received)
    with pytest.raises(AssertionError):
        test_unauthenticated_peer_cannot_change_the_raft_term()


def test_misaddressed_raft_message_closes_the_connection():
    for message in (vote(sender=3), vote(to=3)):
        cluster = TransportCluster(3).start()
        one = cluster.members[0]
        raw = RawPeerClient(cluster, one).hello()
        raw.write(encode_batch_box(frame_message(encode_message(message))))
        assert raw.closed
        assert one.messages == []


def test_snapshot_sent_on_a_connection_for_raft_messages_is_rejected():
    cluster = TransportCluster().start()
    one = cluster.members[0]
    message = InstallSnapshot(1, 2, 8, META)
    raw = RawPeerClient(cluster, one).hello()
    assert raw.write(encode_batch_box(frame_message(encode_message(message)))).closed
    assert one.messages == []


def test_cluster_id_mismatch_is_rejected_and_logged_once(log_lines):
    # Two clusters whose URLs are mixed up never merge.
    network = Network(Clock())
    cluster = TransportCluster.__new__(TransportCluster)
    cluster.clock, cluster.network = network.clock, network
    ours, theirs = Member(network, 1, 0xC1), Member(network, 2, 0xC2)
    cluster.members = [ours, theirs]
    cluster.start()
    cluster.run(30)
    assert (
        ours.transport.connected_peers()
        == theirs.transport.connected_peers()
        == frozenset()
    )
    ours.transport.send([Heartbeat(2, 1, 9, 0, 0)])
    cluster.run(1)
    assert ours.messages == theirs.messages == []
    accepting = [line for line in log_lines if "rejected a peer connection" in line]
    dialing = [
        line for line in log_lines if "cannot connect" in line and "mismatch" in line
    ]
    # Each side logs once as the dialer and once as the acceptor, not once per attempt.
    assert len(accepting) == len(dialing) == 2
    assert all("c1" in line and "c2" in line for line in accepting + dialing)
    assert ours.events.removals == []


def test_connection_that_reaches_the_wrong_member_of_the_cluster_is_rejected(log_lines):
    cluster = TransportCluster(3)
    one, two, three = cluster.members
    one.transport.set_peers({2: (three.url,), 3: (two.url,)})
    two.set_known_peers(one), three.set_known_peers(one)
    for item in cluster.members:
        item.transport.start()
    cluster.run(1)
    assert one.transport.connected_peers() == frozenset()
    assert any("expected member 2 but reached 3" in line for line in log_lines)
    one.transport.set_peers({2: (two.url,), 3: (three.url,)})
    cluster.run(5)
    assert one.transport.connected_peers() == {2, 3}


def test_member_that_dials_itself_is_rejected():
    cluster = TransportCluster()
    one, _two = cluster.members
    one.transport.set_peers({2: (one.url,)})
    one.transport.start()
    cluster.run(1)
    assert one.transport.connected_peers() == frozenset()


def test_joining_member_is_rejected_until_it_is_in_the_member_list(log_lines):
    cluster = TransportCluster(2)
    one, joining = cluster.members
    one.set_known_peers().transport.start()
    joining.set_known_peers(one).transport.start()
    cluster.run(3)
    assert joining.transport.connected_peers() == frozenset()
    rejections = [line for line in log_lines if "is not yet known to member 1" in line]
    assert len(rejections) == 2  # one on each side
    assert joining.events.removals == []
    one.set_known_peers(joining)
    cluster.run(3)
    assert joining.transport.connected_peers() == {1}
    assert one.transport.connected_peers() == {2}


def test_removed_member_learns_of_its_removal_from_the_rejected_handshake(log_lines):
    cluster = TransportCluster().start()
    one, two = cluster.members
    one.removed_ids.add(2)
    one.transport.set_peers({})
    cluster.run(1)
    assert two.transport.connected_peers() == frozenset()
    who, why = two.events.removals[0]
    assert (who, why) == (1, "member 2 was removed from the cluster")
    assert any("rejected a peer connection" in line for line in log_lines)


def test_removal_notice_from_the_wrong_cluster_or_member_is_ignored():
    for lie in ({"cluster": 0xC2, "member": 2}, {"cluster": 0xC1, "member": 3}):
        cluster = TransportCluster()
        one, two = cluster.members

        class Liar:
            @staticmethod
            def buildProtocol(addr, lie=lie):
                class Protocol(amp.BinaryBoxProtocol):
                    def __init__(self):
                        super().__init__(self)

                    def startReceivingBoxes(self, sender):
                        pass

                    def stopReceivingBoxes(self, reason):
                        pass

                    def ampBoxReceived(self, box):
                        response = Hello.makeResponse(
                            {
                                "version": 1,
                                "refusal": RejectionCode.REMOVED.value,
                                "reason": "you\nwere removed\x1b[2J",
                                **lie,
                            },
                            None,
                        )
                        response[b"_answer"] = box[b"_ask"]
                        self.transport.write(response.serialize())

                return Protocol()

        cluster.network.listening[two.url] = Liar
        one.set_known_peers(two).transport.start()
        cluster.run(1)
        assert one.transport.connected_peers() == frozenset()
        assert one.events.removals == []


def test_connecting_member_checks_the_identity_of_the_accepting_member(log_lines):
    for wrong in ({"cluster": 0xC2}, {"member": 3}, {"version": 99}):
        cluster = TransportCluster()
        one, two = cluster.members

        class Impostor(InboundConnection):
            def _hello_response(self, *arguments, wrong=wrong):
                return super()._hello_response(*arguments) | wrong

        def accept(transport=two.transport, kind=Impostor):
            reception = transport._listener
            return kind(
                clock=cluster.clock,
                settings=PeerSettings(),
                identity=reception.identity,
                histories=transport.histories,
                listener=reception,
            )

        two.set_known_peers(one).transport._listener.start()
        two.transport._listener.factory._accept = accept
        one.set_known_peers(two).transport.start()
        cluster.run(1)
        assert one.transport.connected_peers() == frozenset()
        one.transport.send([Heartbeat(2, 1, 9, 0, 0)])
        cluster.run(1)
        assert two.messages == []
    output = "\n".join(log_lines)
    assert "the peer belongs to a different cluster, c2" in output
    assert "a different member, 3, is listening" in output
    assert "the peer chose unsupported protocol version 99" in output


def test_handshake_negotiates_a_protocol_version_or_reports_both_supported_ranges():
    cluster = TransportCluster().start()
    one = cluster.members[0]
    newer = RawPeerClient(cluster, one).hello(newest=7, oldest=1, later_fields=40)
    assert newer.hello_response()["version"] == PROTOCOL_VERSION
    assert newer.hello_response()["refusal"] == b""
    future = RawPeerClient(cluster, one).hello(newest=9, oldest=8)
    assert future.hello_response()["refusal"] == RejectionCode.VERSION.value
    assert "8 to 9" in future.hello_response()["reason"]
    older = RawPeerClient(cluster, one).hello(newest=2, oldest=2)
    assert older.hello_response()["refusal"] == RejectionCode.VERSION.value
    assert "2 to 2 offered" in older.hello_response()["reason"]
    # A future Hello may have different fields after its versions.
    box = amp.AmpBox(
        newest=(9).to_bytes(8, "big"), oldest=(9).to_bytes(8, "big"), more=b"?"
    )
    box[b"_command"], box[b"_ask"] = b"Hello", b"1"
    other = RawPeerClient(cluster, one).write(box.serialize())
    assert other.hello_response()["refusal"] == RejectionCode.VERSION.value


def test_connection_without_a_handshake_times_out():
    cluster = TransportCluster().start()
    one = cluster.members[0]
    raw = RawPeerClient(cluster, one)
    cluster.run(4.9)
    assert not raw.closed
    cluster.run(0.2)
    assert raw.closed


def test_pending_handshakes_are_limited_by_closing_the_oldest():
    cluster = TransportCluster(settings=PeerSettings(pending_handshakes_max=5)).start()
    one = cluster.members[0]
    raws = [RawPeerClient(cluster, one) for _ in range(12)]
    cluster.run(0.01)
    assert [raw.closed for raw in raws] == [True] * 7 + [False] * 5
    assert raws[-1].hello().hello_response()["refusal"] == b""


def test_handshake_with_an_unknown_connection_type_closes_the_connection():
    cluster = TransportCluster().start()
    raw = RawPeerClient(cluster, cluster.members[0]).hello(purpose=b"tea")
    assert raw.closed
    assert b"tea" not in {item.value for item in ConnectionPurpose}


def test_memory_used_to_rate_limit_logging_of_rejected_handshakes_is_bounded():
    cluster = TransportCluster().start()
    one = cluster.members[0]
    for member in range(100, 500):
        RawPeerClient(cluster, one).hello(member=member)
    assert len(one.transport._listener._rejections_logged) <= 256


def test_no_peer_connection_is_accepted_before_start_or_after_stop():
    cluster = TransportCluster()
    one, two = cluster.members
    two.set_known_peers(one).transport.start()
    cluster.run(1)
    assert two.transport.connected_peers() == frozenset()
    one.set_known_peers(two).transport.start()
    cluster.run(3)
    assert two.transport.connected_peers() == {1}
    one.transport.stop()
    cluster.run(3)
    assert two.transport.connected_peers() == frozenset()


def test_rejecting_a_peer_that_joins_the_member_list_moments_later_logs_no_warning(
    log_lines,
):
    """The members of a new cluster start one after another."""
    cluster = TransportCluster().start()
    one, two = cluster.members
    one.transport.set_peers({})
    cluster.run(0.3)
    one.transport.set_peers({2: (two.url,)})
    cluster.run(3)
    assert one.transport.connected_peers() == {2}
    assert not any("warn rejected" in line or "cannot" in line for line in log_lines)
    one.transport.set_peers({})
    cluster.run(2 * REJECTION_LOG_SECONDS)
    assert any(
        "warn rejected" in line and "not yet known" in line for line in log_lines
    )
    assert any("warn cannot connect to member 1" in line for line in log_lines)


def test_two_processes_running_as_one_member_are_detected_but_a_restart_is_not(
    log_lines,
):
    cluster = TransportCluster()
    one = cluster.members[0]
    one.set_known_peers(*cluster.members).transport.start()

    def connect(*processes):
        for process in processes:
            assert not RawPeerClient(cluster, one).hello(process=process).closed
        return [line for line in log_lines if "is running twice" in line]

    assert connect(None, 5, 5, 6, 7, 7) == []
    # A connection from a process that has exited may arrive late.
    assert connect(6, 7) == []
    (line,) = connect(6, 7, 6)
    assert "member 2 is running twice, at " in line
    assert len(connect(*(7, 6) * 48)) == 1
    assert len(connect(*(7, 6) * 2)) == 2


def test_listener_forgets_the_process_ids_of_an_unlisted_peer_when_it_disconnects():
    cluster = TransportCluster()
    one = cluster.members[0]
    one.leader = 0
    one.transport.start()
    RawPeerClient(cluster, one).hello(member=7, process=5)
    last = RawPeerClient(cluster, one).hello(member=7, process=6)
    assert 7 in one.transport._listener._processes
    last.transport.loseConnection()
    cluster.run(0.01)
    assert not one.transport._listener._processes
