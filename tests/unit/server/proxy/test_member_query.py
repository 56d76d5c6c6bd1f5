"""Fetching the member list from kvd peers and from etcd peers."""

from functools import partial
from types import SimpleNamespace

import attrs
import pytest
from twisted.internet.defer import CancelledError, Deferred, succeed

from kvd.errors import PeerError
from kvd.replica.transport.member_query import QUERY_TIMEOUT_SECONDS
from kvd.server.proxy.documents import BYTES_MAX, MemberUrls
from kvd.server.proxy.member_query import MemberQuery
from kvd.store.membership.members import MemberRecord
from tests.unit.replica.transport.network import TransportCluster
from tests.unit.server.proxy.wires import Wire

RECORDS = (
    MemberRecord(1, "one", ("http://m1:2380",), ("http://m1:2379",)),
    MemberRecord(2, "", ("http://m2:2380",), ()),
    MemberRecord(3, "three", ("http://m3:2380",), ("http://m3:2379", "http://x:2379")),
)
URLS = ("http://m1:2380", "http://m2:2380")
ETCDS = (
    b'[{"id":1,"peerURLs":["http://e1:2380"],"name":"e","clientURLs":'
    b'["http://e1:2379"]}]'
)
LISTED = MemberUrls(("http://e1:2380",), ("http://e1:2379",))


class QueryHarness:
    """A ``MemberQuery`` with fake AMP peers and fake HTTP peers."""

    def __init__(self, records=RECORDS):
        self.cluster = TransportCluster().start()
        for member in self.cluster.members:
            member.records = records
        self.wires = []
        self.member_query = MemberQuery(
            connect=lambda url: SimpleNamespace(connect=partial(self._connect, url)),
            clock=self.cluster.clock,
        )

    def _connect(self, url, factory):
        if "HTTP" not in repr(type(factory).__mro__):
            return self.cluster.network.endpoint(url).connect(factory)
        self.wires.append(Wire(factory.buildProtocol(None), self.cluster.clock))
        return succeed(self.wires[-1].protocol)

    def respond(self, body, status=200, length=None):
        """Respond to the latest HTTP request."""
        head = b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n"
        self.wires[-1].protocol.dataReceived(
            head % (status, length or len(body)) + body
        )

    def disconnect(self):
        self.wires[-1].loseConnection()
        self.cluster.run(0.01)

    def fetch_members(self, urls=URLS):
        self.result = None
        self.fetching = Deferred.fromCoroutine(self.member_query.fetch_members(urls))

        def ended(result):
            self.result = getattr(result, "value", result)

        self.fetching.addBoth(ended)
        self.cluster.run(0.01)
        return self

    @property
    def problem(self):
        assert type(self.result) is PeerError
        return str(self.result)


def test_member_list_is_fetched_from_a_kvd_peer_over_amp():
    harness = QueryHarness().fetch_members()
    assert harness.result == MemberUrls(
        ("http://m1:2380", "http://m2:2380", "http://m3:2380"),
        ("http://m1:2379", "http://m3:2379", "http://x:2379"),
    )
    assert not harness.wires


def test_permanent_learner_is_not_used_as_an_endpoint():
    one, _, three = RECORDS
    learner = attrs.evolve(three, learner=True, stays_learner=True)
    harness = QueryHarness((one, learner)).fetch_members()
    assert harness.result == MemberUrls(
        one.peer_urls + three.peer_urls, one.client_urls
    )


def test_member_list_is_fetched_from_an_etcd_peer_over_http():
    harness = QueryHarness(()).fetch_members()
    assert harness.wires[0].value().startswith(b"GET /members HTTP/1.1\r\n")
    harness.respond(ETCDS)
    assert harness.result == LISTED


def test_last_successful_protocol_is_tried_first():
    harness = QueryHarness(()).fetch_members()
    harness.respond(ETCDS)
    connections = len(harness.cluster.network.connections)
    harness.fetch_members()
    harness.respond(ETCDS)
    assert harness.result == LISTED
    assert len(harness.cluster.network.connections) == connections


def test_query_switches_protocol_after_migration_from_etcd_to_kvd():
    harness = QueryHarness(()).fetch_members()
    harness.respond(ETCDS)
    for member in harness.cluster.members:
        member.records = RECORDS
    harness.fetch_members()
    for _ in URLS:
        harness.disconnect()
    harness.cluster.run(0.01)
    assert harness.result.client_urls[0] == "http://m1:2379"


def test_query_failure_lists_the_error_of_each_peer():
    harness = QueryHarness(()).fetch_members()
    harness.disconnect()
    harness.respond(b"404 page not found\n", 404)
    assert (
        "http://m1:2380: the peer returned an empty member list; it may still be "
        "starting"
    ) in harness.problem
    assert "http://m1:2380/members: the connection was closed" in harness.problem
    assert "http://m2:2380/members: unexpected HTTP status 404" in harness.problem
    harness.fetch_members(())
    assert "no peer URL is known" in harness.problem


@pytest.mark.parametrize(
    ("body", "output"),
    [
        (b"nonsense", "cannot parse"),
        (b"{}", "cannot parse"),
        (b"[]", "empty member list"),
        (b" " * (BYTES_MAX + 1), "too large"),
    ],
)
def test_invalid_member_list_is_an_error(body, output):
    harness = QueryHarness(()).fetch_members(URLS[:1])
    harness.respond(body)
    assert output in harness.problem


def test_truncated_member_list_is_an_error():
    harness = QueryHarness(()).fetch_members(URLS[:1])
    harness.respond(b"[", length=100)
    harness.disconnect()
    assert "/members: the connection was closed" in harness.problem


def test_each_peer_has_its_own_timeout():
    harness = QueryHarness(()).fetch_members()
    harness.respond(b"[", length=100)
    harness.cluster.run(QUERY_TIMEOUT_SECONDS - 0.1)
    assert len(harness.wires) == 1
    harness.cluster.run(0.2)
    assert [wire.state for wire in harness.wires] == ["closed", "open"]
    harness.cluster.run(QUERY_TIMEOUT_SECONDS)
    assert harness.wires[1].state == "aborted"
    assert "no response within 3 seconds" in harness.problem


def test_canceling_aborts_the_query_immediately():
    harness = QueryHarness(()).fetch_members()
    harness.fetching.cancel()
    assert isinstance(harness.result, CancelledError)
    assert harness.wires[0].state == "aborted"
    assert len(harness.wires) == 1
