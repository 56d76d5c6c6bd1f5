"""``GET /members`` and ``GET /version`` on the peer port."""

import json

import pytest
from twisted.internet.testing import StringTransport
from twisted.logger import capturedLogs

from kvd.replica.transport.http_queries import HEADER_BYTES_MAX, respond_to_get
from kvd.store.membership.cluster_info import ClusterInfo
from kvd.store.membership.members import MemberRecord
from tests.support.client_port import parse_responses
from tests.unit.replica.transport.network import TransportCluster

MEMBERS = (
    MemberRecord(1, "a", ("http://a:1",), ("http://a:2",), directory_id=77),
    MemberRecord(2, "", ("http://b:1",), (), learner=True, stays_learner=True),
)


def get(path, members=MEMBERS, version=b"{}"):
    request = f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode()
    facts = ClusterInfo(0xC1, "", members)
    data, _ = respond_to_get(request, lambda: facts, lambda: version)
    return parse_responses(data)[0]


def test_peer_port_lists_members_in_etcd_format_without_data_directory_ids():
    response = get("/members?x")
    assert (response.status, response["X-Etcd-Cluster-Id"]) == (200, "c1")
    assert json.loads(response.body) == [
        {
            "id": 1,
            "name": "a",
            "peerURLs": ["http://a:1"],
            "clientURLs": ["http://a:2"],
        },
        {
            "id": 2,
            "name": "",
            "peerURLs": ["http://b:1"],
            "clientURLs": [],
            "isLearner": True,
        },
    ]


def test_peer_port_serves_the_version():
    assert get("/version").body == b"{}"


@pytest.mark.parametrize("path", ["/members", "/version"])
def test_peer_port_of_a_starting_member_responds_with_503(path):
    assert get(path, members=(), version=b"").status == 503


class Transport(StringTransport):
    def setTcpNoDelay(self, enabled): ...

    def setTcpKeepAlive(self, enabled): ...


def send_bytewise(request):
    """Return the response, and the reasons that were logged for the connection."""
    member = TransportCluster(1).start().members[0]
    protocol, transport = member.transport.factory.buildProtocol(None), Transport()
    protocol.makeConnection(transport)
    with capturedLogs() as events:
        for at in range(len(request)):
            protocol.dataReceived(request[at : at + 1])
        assert transport.disconnecting
        protocol.connectionLost()
    return parse_responses(transport.value()), [event["why"] for event in events]


def test_peer_port_responds_once_to_a_fragmented_http_request_and_logs_nothing():
    responses, logged = send_bytewise(b"GET /members HTTP/1.1\r\n\r\n" * 2)
    assert (len(responses), logged) == (1, [])


def test_client_request_on_the_peer_port_gets_a_404_that_points_to_the_client_urls():
    (response,), (logged,) = send_bytewise(b"GET /v2/keys HTTP/1.1\r\n\r\n")
    assert response.status == 404
    assert b"listen-client-urls" in response.body
    assert "listen-client-urls" in logged


def test_endless_http_request_on_the_peer_port_is_dropped():
    assert send_bytewise(b"GET /" + b"x" * HEADER_BYTES_MAX)[0] == []
