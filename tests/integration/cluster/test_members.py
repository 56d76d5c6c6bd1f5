"""Tests for adding, moving, replacing and removing members of a real cluster."""

import re
import shutil
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from tests.integration.cluster.dynamic_cluster import (
    DynamicCluster,
    background_writes,
    check_writes_present,
    exit_status,
    is_voter,
    request_change,
)
from tests.integration.conftest import SUBJECT
from tests.support.polling import until
from tests.support.servers import HOST, STALL_TOLERANT, Server, free_ports

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def grow(tmp_path_factory) -> Iterator[Callable[..., DynamicCluster]]:
    """A factory for running clusters of a given size."""
    made: list[DynamicCluster] = []

    def make(size: int, election: dict[str, int] = STALL_TOLERANT) -> DynamicCluster:
        directory = tmp_path_factory.mktemp("growing")
        made.append(DynamicCluster(SUBJECT, directory, size, **election))
        made[-1].start()
        return made[-1]

    yield make
    for item in made:
        item.kill()


@pytest.fixture(scope="module")
def three(grow) -> DynamicCluster:
    """A shared cluster. Each test must leave it with three serving members."""
    # No test kills its leader, and one fails if a busy machine causes an election.
    return grow(3, {"election-timeout": 5000})


def check_counts_toward_quorum(growing: DynamicCluster, server: Server) -> None:
    """
    Check that ``server`` counts toward the quorum, by writing while another is down.
    """
    others = [follower for follower in growing.followers() if follower is not server]
    missing = others[0] if others else growing.leader()
    missing.kill()
    until(
        lambda: server.fetch("/v2/keys/needed", "PUT", "value=1")[0] in {200, 201},
        "a write without the other one",
    )
    assert growing.leader().fetch("/v2/keys/needed?quorum=true")[0] == 200
    missing.start()
    missing.wait_ready()


def test_a_cluster_grows_to_five_and_shrinks_to_one_under_writes(grow) -> None:
    growing = grow(1)
    with background_writes(growing.serving) as written:
        for name in ("m2", "m3", "m4", "m5"):
            growing.join(name)
        assert len(growing.members()) == 5
        survivor = growing.followers()[0]
        # Remove the leader first.
        going = [growing.leader().name]
        going += [
            name for name in growing.servers if name not in {survivor.name, *going}
        ]
        for name in going:
            removed = growing.remove(name)
            assert exit_status(removed) == 1
    assert list(growing.servers) == [survivor.name]
    (member,) = growing.members().values()
    assert member["name"] == survivor.name
    check_writes_present(written, survivor)
    for removed in growing.gone:
        log = removed.log()
        assert "stopping this member permanently" in log
        assert "Traceback" not in log
    # A removed member cannot rejoin with its old data.
    growing.gone[0].start()
    assert exit_status(growing.gone[0]) == 1
    assert growing.gone[0].log().count("stopping this member permanently") == 2
    assert survivor.fetch("/v2/keys/after", "PUT", "value=1")[0] == 201


def test_a_dead_member_is_replaced(three) -> None:
    growing = three
    dead = growing.followers()[0]
    with background_writes(growing.serving) as written:
        growing.serving.remove(dead)
        dead.kill()
        shutil.rmtree(dead.options["data-dir"])
        growing.remove(dead.name)
        new = growing.join("m4")
        assert len(growing.members()) == 3
    for server in growing.servers.values():
        check_writes_present(written, server)
    check_counts_toward_quorum(growing, new)


@pytest.mark.parametrize("milliseconds", [1, 5, 12])
def test_two_member_cluster_stays_available_if_the_leader_stops_during_its_removal(
    grow, milliseconds
) -> None:
    growing = grow(2)
    leader = growing.leader()
    (other,) = growing.followers()
    path = f"/v2/members/{growing.id_of(leader.name)}"
    responses = []
    requesting = threading.Thread(
        target=lambda: responses.append(request_change(leader, "DELETE", path)[0])
    )
    requesting.start()
    time.sleep(milliseconds / 1000)
    leader.stop()
    requesting.join()
    if responses == [204]:
        shutil.rmtree(leader.options["data-dir"])  # the removed member is gone for good
    else:
        leader.start()
    other.kill()
    other.start()
    until(
        lambda: other.fetch("/v2/keys/after", "PUT", "value=1")[0] in {200, 201},
        "a write without the removed one",
    )


def test_force_new_cluster_on_one_member_does_not_disrupt_the_others(grow) -> None:
    growing = grow(3)
    forced = growing.followers()[0]
    rest = [server for server in growing.servers.values() if server is not forced]
    forced.stop()
    growing.serving.remove(forced)
    with background_writes(growing.serving) as written:
        forced.options["force-new-cluster"] = True
        forced.start()
        forced.wait_ready()
        for server in rest:
            server.wait_for_log("Two clusters share one ID")
        # The others also survive a brief period without a leader.
        rest[0].kill()
        rest[0].start()
        rest[0].wait_ready()
    for server in rest:
        assert server.running
        check_writes_present(written, server)


def test_member_can_join_a_cluster_with_a_long_log_after_force_new_cluster(
    grow,
) -> None:
    """
    The replicated log still mentions the forced member's earlier data directory ID.
    """
    growing = grow(1)
    (forced,) = growing.servers.values()
    for number in range(30):
        assert (
            forced.fetch(f"/v2/keys/{number}", "PUT", f"value={'x' * 500_000}")[0]
            == 201
        )
    for is_forced in (True, False):
        forced.stop()
        forced.options["force-new-cluster"] = is_forced
        forced.start()
        forced.wait_ready()
    new = growing.join("m2")
    until(lambda: new.fetch("/v2/keys/29")[0] == 200, "the end of the log")


def test_a_member_moves_to_another_address(three) -> None:
    growing = three
    moving = growing.followers()[0]
    member_id = growing.id_of(moving.name)
    (port,) = free_ports(1)
    url = f"http://{HOST}:{port}"
    status, notified = growing.change("PUT", f"/v2/members/{member_id}", [url])
    assert status == 204, notified
    moving.stop()
    moving.options["listen-peer-urls"] = url
    moving.options["initial-advertise-peer-urls"] = url
    moving.start()
    moving.wait_ready()
    assert growing.members()[member_id]["peerURLs"] == [url]
    check_counts_toward_quorum(growing, moving)


WRONG = [
    ["http://127.0.0.1:1"],
    ["http://:2380", "http://a%25b:1", "http://[::1%25x]:1", "unix://x:", "http://a:99999"],
]  # fmt: skip


def test_adding_member_with_wrong_peer_url_does_not_harm_the_cluster(
    grow, three
) -> None:
    growing = three
    other = grow(1)
    (stranger,) = other.servers.values()
    stranger_url = str(stranger.options["listen-peer-urls"])
    leader = growing.leader()
    alias = str(leader.options["listen-peer-urls"]).replace(HOST, "localhost")
    with background_writes(growing.serving) as written:
        for urls in (*WRONG, [stranger_url], [leader.url], [alias]):
            status, notified = request_change(leader, "POST", "/v2/members", urls)
            assert status == 201, notified
            time.sleep(0.7)
            path = f"/v2/members/{notified['id']}"
            # Whatever listens at that URL must not have joined the cluster.
            assert growing.members(leader)[notified["id"]]["name"] == ""
            assert growing.change("DELETE", path)[0] == 204
    for server in growing.servers.values():
        check_writes_present(written, server)
    for server in growing.servers.values():
        log = server.final_log()
        server.start()
        server.wait_ready()
        assert "Traceback" not in log
        assert not re.search(r"^\S+ error ", log, re.MULTILINE)
        assert " critical " not in log
    assert set(written.statuses) <= {200, 201}
    assert stranger.healthy()
    assert len(other.members()) == 1
    assert is_voter(stranger)
