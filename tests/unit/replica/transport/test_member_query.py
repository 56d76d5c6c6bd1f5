"""A non-member process can query the member list, and do nothing else."""

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.protocols import amp

from kvd.errors import PeerError
from kvd.raft.codec import encode_message
from kvd.raft.messages import RequestVote
from kvd.replica.transport.commands import (
    MEMBER_LIST_BYTES_MAX,
    PAYLOAD_BYTES_MAX,
    MemberListRequest,
)
from kvd.replica.transport.inbound_connection import InboundConnection
from kvd.replica.transport.member_query import QUERY_TIMEOUT_SECONDS, query_members
from kvd.replica.transport.message_stream import encode_batch_box, frame_message
from kvd.replica.transport.settings import PROTOCOL_VERSION, PeerSettings
from kvd.store.membership.cluster_info import ClusterInfo
from kvd.store.membership.members import MemberRecord
from tests.unit.replica.transport.network import TransportCluster
from tests.unit.replica.transport.raw_peer import RawPeerClient

RECORDS = (
    MemberRecord(1, "one", ("http://m1:2380",), ("http://m1:2379",)),
    MemberRecord(2, "", ("http://m2:2380", "http://other:2380"), (), learner=True),
)


class MemberQuery:
    """Runs a member list query against peer URLs, and records its result."""

    def __init__(self, cluster, *urls):
        self.result = None
        started = cluster.clock.seconds()
        self.after_seconds = None
        self.deferred = Deferred.fromCoroutine(
            query_members(cluster.network.endpoint, cluster.clock, urls)
        )

        def ended(result):
            self.result = getattr(result, "value", result)
            self.after_seconds = cluster.clock.seconds() - started

        self.deferred.addBoth(ended)
        cluster.run(0.01)

    @property
    def problem(self):
        assert type(self.result) is PeerError
        return str(self.result)


def cluster_with_records(records=RECORDS):
    cluster = TransportCluster().start()
    for member in cluster.members:
        member.records = records
    return cluster


def members_request(start=0, newest=PROTOCOL_VERSION, oldest=PROTOCOL_VERSION):
    values = {"newest": newest, "oldest": oldest, "start": start}
    box = MemberListRequest.makeArguments(values, None)
    box[b"_command"], box[b"_ask"] = b"Members", b"1"
    return box.serialize()


def test_any_process_can_query_the_member_list(log_lines):
    cluster = cluster_with_records()
    log_lines.clear()
    query = MemberQuery(cluster, "http://m1:2380")
    assert query.result == ClusterInfo(0xC1, "3.4.0", RECORDS)
    cluster.run(10)
    assert log_lines == []
    _, client, server = cluster.network.connections[-1]
    assert client.lost and server.lost


def test_long_member_list_is_sent_in_chunks_that_all_come_from_one_version_of_it():
    urls = tuple(f"http://host-{number}.example:2380" for number in range(5000))
    records = (MemberRecord(1, "one", urls, ()),)
    cluster = cluster_with_records(records)
    one = cluster.members[0]
    raw = RawPeerClient(cluster, one).write(members_request())
    one.records = RECORDS
    first = MemberListRequest.parseResponse(
        amp.parseString(bytes(raw.received))[0], None
    )
    assert len(first["piece"]) == PAYLOAD_BYTES_MAX < first["size"]
    raw.received.clear()
    raw.write(members_request(start=PAYLOAD_BYTES_MAX))
    second = MemberListRequest.parseResponse(
        amp.parseString(bytes(raw.received))[0], None
    )
    assert second["size"] == first["size"]
    assert MemberQuery(cluster, "http://m2:2380").result.members == records


def test_member_list_query_tries_each_url_with_its_own_timeout():
    cluster = cluster_with_records()
    cluster.network.unreachable.add("http://dark:2380")
    query = MemberQuery(cluster, "no url", "http://dark:2380", "http://m2:2380")
    assert query.result is None
    cluster.run(QUERY_TIMEOUT_SECONDS)
    assert query.result.members == RECORDS
    assert query.after_seconds == QUERY_TIMEOUT_SECONDS


def test_failed_member_query_reports_the_error_of_each_url():
    cluster = cluster_with_records(records=())
    cluster.members[1].transport.stop()
    cluster.run(1)
    query = MemberQuery(cluster, "http://m1:2380", "http://m2:2380", "http://none:2380")
    assert (
        "http://m1:2380: the peer returned an empty member list; it may still be "
        "starting"
    ) in query.problem
    assert "http://m2:2380: " in query.problem
    assert "http://none:2380: " in query.problem
    assert "no peer URL is known" in MemberQuery(cluster).problem


def test_a_canceled_query_closes_its_connection():
    cluster = cluster_with_records()
    cluster.network.unreachable.add("http://dark:2380")
    query = MemberQuery(cluster, "http://dark:2380", "http://m1:2380")
    query.deferred.cancel()
    assert isinstance(query.result, CancelledError)
    cluster.network.attempts.clear()
    cluster.run(QUERY_TIMEOUT_SECONDS + 1)
    assert [url for _, url in cluster.network.attempts if "m1" in url] == []


def test_query_canceled_during_the_response_closes_its_connection():
    cluster = cluster_with_records()
    slow = Deferred.fromCoroutine(
        query_members(cluster.network.endpoint, cluster.clock, ["http://m1:2380"])
    )
    _, client, _ = cluster.network.connections[-1]
    slow.cancel()
    cluster.run(0.01)
    assert client.lost
    found = []
    slow.addErrback(found.append)
    assert isinstance(found[0].value, CancelledError)


def vote_box():
    vote = RequestVote(1, 2, 1_000_000, 5, 5, False, True)
    return encode_batch_box(frame_message(encode_message(vote)))


def test_member_query_connection_cannot_deliver_raft_messages():
    # A connection that queried the member list never carries Raft data.
    cluster = cluster_with_records()
    one = cluster.members[0]
    assert not RawPeerClient(cluster, one).write(members_request()).closed
    assert RawPeerClient(cluster, one).write(members_request()).write(vote_box()).closed
    assert RawPeerClient(cluster, one).write(members_request()).hello().closed
    assert RawPeerClient(cluster, one).write(vote_box()).closed
    assert one.messages == []


def test_planted_bug_treating_a_member_list_query_as_a_peer_connection_is_caught(
    monkeypatch,
):
    was = InboundConnection.dispatch

    def dispatch(self, box):
        was(self, box)
        self.member_id = 2

    monkeypatch.setattr(InboundConnection, "dispatch", dispatch)
    with pytest.raises(AssertionError):
        test_member_query_connection_cannot_deliver_raft_messages()


def test_member_query_connection_times_out():
    cluster = cluster_with_records()
    raw = RawPeerClient(cluster, cluster.members[0]).write(members_request())
    cluster.run(PeerSettings().hello_seconds - 0.1)
    assert not raw.closed
    cluster.run(0.1)
    assert raw.closed


def test_number_of_member_list_query_connections_is_limited():
    cluster = cluster_with_records()
    one = cluster.members[0]
    first = RawPeerClient(cluster, one).write(members_request())
    for _ in range(PeerSettings().pending_handshakes_max):
        RawPeerClient(cluster, one).write(members_request())
    assert first.closed
    assert one.transport.connected_peers() == {2}


def test_malformed_member_query_closes_the_connection():
    cluster = cluster_with_records()
    one = cluster.members[0]
    assert RawPeerClient(cluster, one).write(members_request(start=1 << 63)).closed
    assert RawPeerClient(cluster, one).write(b"\0\x08_command\0\x07Members\0\0").closed


def test_member_list_query_with_no_common_protocol_version_gets_an_empty_response():
    cluster = cluster_with_records()
    raw = RawPeerClient(cluster, cluster.members[0]).write(
        members_request(newest=9, oldest=9)
    )
    values = MemberListRequest.parseResponse(
        amp.parseString(bytes(raw.received))[0], None
    )
    assert values == {"version": PROTOCOL_VERSION, "size": 0, "piece": b""}
    assert raw.closed


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"version": 9}, "the peer uses unsupported protocol version 9"),
        (
            {"size": MEMBER_LIST_BYTES_MAX + 1},
            f"too large: {MEMBER_LIST_BYTES_MAX + 1} bytes",
        ),
        ({"piece": b""}, "does not match its declared size"),
        ({"size": 3}, "does not match its declared size"),
        ({"piece": b"{}", "size": 2}, "cannot decode"),
        ({"piece": b"[", "size": 1}, "cannot decode"),
    ],
)
def test_malformed_member_list_response_is_a_peer_error(monkeypatch, changes, problem):
    cluster = cluster_with_records()
    was = MemberListRequest.makeResponse
    monkeypatch.setattr(
        MemberListRequest,
        "makeResponse",
        lambda values, amp: was(values | changes, amp),
    )
    assert problem in MemberQuery(cluster, "http://m1:2380").problem


def test_amp_command_sent_in_place_of_a_member_list_response_is_rejected(monkeypatch):
    cluster = cluster_with_records()

    def dispatch(self, box):
        self.transport.write(members_request())

    monkeypatch.setattr(InboundConnection, "dispatch", dispatch)
    assert (
        "unexpected command during a member list request"
        in MemberQuery(cluster, "http://m1:2380").problem
    )
