"""Watches detect a restored cluster, and do not mistake a lagging member for one."""

import json

import pytest
from twisted.internet.error import ConnectionLost

from kvd.client import v3 as v3_client
from kvd.client.recipes import ConfigWatcher, Missed, Topic
from kvd.client.v2 import EventIndexCleared, Relisted
from tests.unit.client.cluster import error_body, event, is_pending, result
from tests.unit.client.v3.gateway import FakeGateway, kv, line


@pytest.fixture
def gateway():
    return FakeGateway()


def created(gateway, revision, cluster_id="1"):
    assert gateway.methods[-1] == "watch"
    header = {"revision": str(revision), "cluster_id": cluster_id}
    response = gateway.last.send_headers()
    message = {"result": {"header": header, "created": True}}
    response.send_chunk(json.dumps(message).encode() + b"\n")
    return response


def v3_at(gateway, revision):
    """Return a client that has seen a revision."""
    client = gateway.client()
    client.get("/k")
    gateway.respond(revision)
    return client


def v2_at(cluster, index):
    """Return a client that has seen an index."""
    client = cluster.client()
    client.get("/k")
    cluster.last.reply_with(200, event("get"), Etcd_Index=index)
    return client


def test_a_v3_watch_waits_for_a_future_revision(gateway):
    change = v3_at(gateway, 3).watch("/k", after=22).next()
    created(gateway, 3).send_chunk(line(23, {"kv": kv("/k", "new", 23)}))
    assert result(change).revision == 23


def test_v3_watch_relists_if_the_cluster_revision_goes_backwards(
    gateway,
):
    change = gateway.client().watch("/k", after=22).next()
    created(gateway, 22).end(ConnectionLost())
    gateway.clock.advance(0.05)
    created(gateway, 3)
    gateway.respond(3)
    gateway.respond(3)
    assert result(change) == v3_client.Relisted((), 3)


def test_v2_watch_accepts_a_future_start_index_but_not_an_index_that_goes_backwards(
    cluster,
):
    watch = v2_at(cluster, 3).watch("/k", after_index=22)
    change = watch.next()
    cluster.last.reply_with(200, event(index=23), Etcd_Index=3)
    assert result(change).index == 23
    watch.next()
    assert cluster.last.send_headers(Etcd_Index=3).dropped


def test_v2_watch_tolerates_a_not_a_directory_error_when_checking_for_a_restore(
    cluster,
):
    change = v2_at(cluster, 22).watch("/k/below", after_index=22).next()
    cluster.last.send_headers(Etcd_Index=3)
    cluster.last.reply_with(400, error_body(104, index=22))
    assert is_pending(change)


def test_v3_watch_relists_when_it_is_ahead_of_the_cluster_revision(gateway):
    watch = v3_at(gateway, 22).watch("/k", after=22)
    change = watch.next()
    assert created(gateway, 3).dropped
    assert not gateway.message.get("serializable")
    gateway.respond(3)
    gateway.respond(3, kvs=[kv("/k", "restored", 2)])
    relisted = result(change)
    assert (relisted.revision, relisted.kvs[0].text) == (3, "restored")
    change = watch.next()
    assert gateway.message["create_request"]["start_revision"] == 4
    created(gateway, 3).send_chunk(line(4, {"kv": kv("/k", "new", 4)}))
    assert result(change).revision == 4


def test_v3_watch_resumes_without_relisting_when_only_one_member_lags(gateway):
    change = v3_at(gateway, 22).watch("/k", after=22).next()
    created(gateway, 3)
    gateway.respond(22)
    gateway.clock.advance(0.05)
    assert gateway.message["create_request"]["start_revision"] == 23
    created(gateway, 22).send_chunk(line(23, {"kv": kv("/k", "new", 23)}))
    assert isinstance(result(change), v3_client.Changes)


def test_v3_watch_relists_when_the_cluster_id_changes(gateway):
    change = v3_at(gateway, 22).watch("/k", after=22).next()
    created(gateway, 22).end(ConnectionLost())
    gateway.clock.advance(0.05)
    created(gateway, 30, cluster_id="2")
    gateway.respond(30)
    assert result(change) == v3_client.Relisted((), 30)
    assert not created(gateway, 30, cluster_id="2").dropped


def test_v3_watch_with_relist_disabled_fails_after_a_restore(gateway):
    change = v3_at(gateway, 22).watch("/k", after=22, relist=False).next()
    created(gateway, 3)
    gateway.respond(3)
    with pytest.raises(v3_client.Compacted):
        result(change)


def test_v2_watch_relists_when_it_is_ahead_of_the_cluster_index(cluster):
    watch = v2_at(cluster, 22).watch("/k", after_index=22)
    change = watch.next()
    assert cluster.last.send_headers(Etcd_Index=3).dropped
    for _ in range(2):
        assert cluster.last.target == "/v2/keys/k?quorum=true"
        cluster.last.reply_with(404, error_body(100, index=3))
    assert result(change) == Relisted(None, 3)
    watch.next()
    assert cluster.last.target == "/v2/keys/k?wait=true&waitIndex=4"


def test_v2_watch_resumes_without_relisting_when_only_one_member_lags(cluster):
    change = v2_at(cluster, 22).watch("/k", after_index=22).next()
    cluster.last.send_headers(Etcd_Index=3)
    cluster.last.reply_with(200, event("get"), Etcd_Index=22)
    cluster.clock.advance(0.05)
    assert is_pending(change)
    assert cluster.last.target == "/v2/keys/k?wait=true&waitIndex=23"
    cluster.last.reply_with(200, event(index=23), Etcd_Index=22)
    assert result(change).action == "set"


def test_v2_watch_relists_when_the_cluster_id_changes(cluster):
    watch = v2_at(cluster, 22).watch("/k", after_index=22)
    watch.next()
    cluster.last.reply_with(200, event(index=23), Etcd_Index=22, Etcd_Cluster_Id="1")
    change = watch.next()
    cluster.last.reply_with(200, event(index=25), Etcd_Index=30, Etcd_Cluster_Id="2")
    cluster.last.reply_with(404, error_body(100, index=30))
    assert result(change) == Relisted(None, 30)
    watch.next()
    assert not cluster.last.send_headers(Etcd_Index=30, Etcd_Cluster_Id="2").dropped


def test_v2_watch_with_relist_disabled_fails_after_a_restore(cluster):
    change = v2_at(cluster, 22).watch("/k", after_index=22, relist=False).next()
    cluster.last.send_headers(Etcd_Index=3)
    cluster.last.reply_with(200, event("get"), Etcd_Index=3)
    with pytest.raises(EventIndexCleared):
        result(change)


def test_config_watcher_sees_a_new_value_at_a_revision_reused_after_a_restore(gateway):
    config = ConfigWatcher(gateway.client(), "/app")
    config.start()
    gateway.respond(22, kvs=[kv("/app/limit", "lost", 3)])
    created(gateway, 3)
    gateway.respond(3)
    gateway.respond(3, kvs=[kv("/app/limit", "new", 3)])
    assert dict(config) == {"limit": "new"}


def test_topic_subscription_reports_missed_messages_after_a_cluster_restore(gateway):
    item = Topic(gateway.client(), "/topic").subscribe(after=22).next()
    created(gateway, 3)
    gateway.respond(3)
    gateway.respond(3)
    assert result(item) == Missed(0, 4)
