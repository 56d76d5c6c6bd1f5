"""Tests for ``initial-cluster-state: existing``, including etcd's error messages."""

import json
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.integration.conftest import SUBJECT
from tests.support.lost_data import start_expecting_exit
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    HOST,
    Server,
    ServerLocation,
    free_ports,
    single_member,
)


@pytest.fixture
def first(tmp_path) -> Iterator[Server]:
    """A running single-member cluster that advertises its real URLs."""
    made = single_member(SUBJECT, tmp_path / "one", **{"snapshot-count": 20})
    own = made.options["listen-peer-urls"]
    made.options |= {
        "advertise-client-urls": made.options["listen-client-urls"],
        "initial-advertise-peer-urls": own,
        "initial-cluster": f"alone={own}",
    }
    made.start()
    made.wait_ready()
    yield made
    made.kill()


@pytest.fixture
def second(first, tmp_path) -> Iterator[Server]:
    """An unstarted member that is configured to join the first one."""
    made = joiner(first, tmp_path / "two")
    yield made
    made.kill()


def joiner(first: Server, directory: Path) -> Server:
    client_port, peer_port = free_ports(2)
    own = f"http://{HOST}:{peer_port}"
    return Server(
        SUBJECT,
        ServerLocation(directory, client_port, peer_port),
        {
            "name": "second",
            "data-dir": str(directory / "data"),
            "listen-client-urls": f"http://{HOST}:{client_port}",
            "advertise-client-urls": f"http://{HOST}:{client_port}",
            "listen-peer-urls": own,
            "initial-advertise-peer-urls": own,
            "initial-cluster": f"{first.options['initial-cluster']},second={own}",
            "initial-cluster-state": "existing",
        },
    )


def add(first: Server, second: Server) -> str:
    """Add the second member to the cluster, and return its ID."""
    connection = HTTPConnection(HOST, first.port, timeout=WAIT_TIMEOUT_SECONDS)
    body = json.dumps({"peerURLs": [second.options["listen-peer-urls"]]})
    kind = {"Content-Type": "application/json"}
    connection.request("POST", "/v2/members", body, kind)
    response = connection.getresponse()
    notified = json.loads(response.read())
    connection.close()
    assert response.status == 201, notified
    return str(notified["id"])


def test_a_new_member_joins_and_catches_up(first, second):
    for number in range(100):  # enough to require a snapshot
        assert first.fetch(f"/v2/keys/{number}", "PUT", "value=x")[0] == 201
    member_id = add(first, second)
    second.start()
    second.wait_ready()
    assert second.fetch("/v2/keys/99?quorum=true")[0] == 200
    members = json.loads(first.fetch("/v2/members")[2])["members"]
    assert {member["name"]: member["id"] for member in members}["second"] == member_id
    assert second.cluster_id() == first.cluster_id()
    # After a restart, its identity comes from the data directory, not the options.
    second.kill()
    second.start()
    second.wait_ready()
    until(lambda: second.fetch("/v2/keys/a", "PUT", "value=1")[0] in {200, 201})
    assert first.fetch("/v2/keys/a?quorum=true")[0] == 200


def test_a_member_that_was_not_added_does_not_start(first, second):
    status, log = start_expecting_exit(second)
    assert status == 1
    assert "member count is unequal" in log
    first.kill()
    status, log = start_expecting_exit(second)
    assert status == 1
    assert "could not retrieve cluster information from the given URLs" in log
