"""Tests for members that remain learners until they are promoted explicitly."""

import pytest

from tests.integration.cluster.dynamic_cluster import DynamicCluster, is_voter
from tests.integration.conftest import SUBJECT
from tests.support.polling import until
from tests.support.servers import Implementation, cluster, kill_all, start_all, try_v3
from tests.unit.cli.kvctl.conftest import run_kvctl

KEY = "a2V5"  # "key"
NOT_SUPPORTED = "etcdserver: rpc not supported for learner"
NOT_READY = "etcdserver: can only promote a learner member which is in sync with leader"


@pytest.fixture
def growing(tmp_path):
    # etcd needs the option as soon as it reads a configuration file.
    grown = DynamicCluster(SUBJECT, tmp_path, 2, **{"enable-grpc-gateway": True})
    grown.start()
    yield grown
    grown.kill()


def test_a_learner_copies_the_data_and_votes_once_it_is_promoted(growing):
    first, second = growing.servers.values()
    assert "error" not in try_v3(first, "kv/put", key=KEY, value=KEY)
    learner = growing.add_learner("m3")
    member_id = str(int(growing.id_of(""), 16))
    promotion = {"ID": member_id}
    # A learner that has never started cannot be promoted.
    rejected = try_v3(growing.leader(), "cluster/member/promote", **promotion)
    assert rejected["error"] == NOT_READY
    second_one = {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True}
    rejected = try_v3(first, "cluster/member/add", **second_one)
    assert rejected["error"] == "etcdserver: too many learner members in cluster"

    learner.start()

    def copied() -> bool:
        requested = try_v3(learner, "kv/range", key=KEY, serializable=True)
        return "kvs" in requested

    until(lambda: learner.fetch("/version")[0] == 200, "the learner answers")
    until(copied, "the learner's copy")
    assert try_v3(learner, "maintenance/status")["isLearner"]
    for path, request in (
        ("kv/range", {"key": KEY}),
        ("kv/put", {"key": KEY}),
        ("lease/grant", {"TTL": 10}),
        ("cluster/member/list", {}),
    ):
        assert try_v3(learner, path, **request)["error"] == NOT_SUPPORTED
    assert not is_voter(learner)

    def promoted() -> bool:
        return "error" not in try_v3(second, "cluster/member/promote", **promotion)

    until(promoted, "the promotion")
    until(lambda: is_voter(learner), "the vote")
    assert "error" not in try_v3(learner, "kv/put", key=KEY, value=KEY)

    # The promotion survives a restart of all members.
    for server in growing.servers.values():
        server.stop()
    start_all(list(growing.servers.values()))
    assert all(is_voter(server) for server in growing.servers.values())
    listed = try_v3(learner, "cluster/member/list")["members"]
    assert len(listed) == 3
    assert not any(member.get("isLearner") for member in listed)


def test_kvctl_check_does_not_count_an_unstarted_learner_toward_the_quorum(growing):
    growing.add_learner("m3")
    checked = run_kvctl("--endpoints", growing.leader().url, "check")
    assert "2 of 2 voting members are healthy" in checked.out
    assert "was added and has never been started\n" in checked.out


def test_read_replica_from_kvctl_serves_v3_clients_and_cannot_be_promoted(tmp_path):
    voter, replica = servers = cluster(Implementation.KVD, tmp_path, 2)
    voter.options["initial-cluster"] = voter.options["initial-cluster"].split(",")[0]
    try:
        start_all([voter])
        url = replica.options["initial-advertise-peer-urls"]
        command = ("member", "add", "--read-replica", "m2", url)
        added = run_kvctl("--endpoints", voter.url, *command)
        assert added.out.endswith('STATE="existing"\nKVD_READ_REPLICA="true"\n')
        replica.options |= {"read-replica": True, "initial-cluster-state": "existing"}
        replica.start()
        replica.wait_ready()
        until(lambda: replica.fetch("/readyz")[0] == 200, "the voter dials the replica")
        lease = try_v3(replica, "lease/grant", TTL=600)["ID"]
        assert try_v3(replica, "lease/keepalive", ID=lease)["result"]["TTL"] == "600"
        assert "error" not in try_v3(replica, "kv/put", key=KEY, lease=lease)
        found = try_v3(replica, "kv/range", key=KEY)
        assert found["kvs"][0]["lease"] == lease
        member_id = found["header"]["member_id"]
        rejected = try_v3(voter, "cluster/member/promote", ID=member_id)
        assert "cannot promote a read replica" in rejected["error"]
        assert not is_voter(replica)
    finally:
        kill_all(servers)


def test_read_replica_is_not_ready_while_it_listens_at_another_peer_url(tmp_path):
    voter, replica = servers = cluster(Implementation.KVD, tmp_path, 2)
    voter.options["initial-cluster"] = voter.options["initial-cluster"].split(",")[0]
    try:
        start_all([voter])
        url = replica.options["initial-advertise-peer-urls"]
        run_kvctl("-C", voter.url, "member", "add", "--read-replica", "m2", url)
        replica.options |= {"read-replica": True, "initial-cluster-state": "existing"}
        replica.start()
        until(lambda: replica.fetch("/readyz")[0] == 200)
        replica.stop()
        replica.options["listen-peer-urls"] = url.replace("127.0.0.1", "127.0.0.2")
        replica.start()
        replica.wait_ready()
        assert b"no peer connection from" in replica.fetch("/readyz")[2]
        assert voter.fetch("/readyz")[0] == 200
    finally:
        kill_all(servers)
