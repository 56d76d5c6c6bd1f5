"""Tests the values, change callbacks and validation of ``ConfigWatcher``."""

import json

import pytest

from kvd.client import LimitExceeded, Limits
from kvd.client.recipes import Absent, ConfigWatcher
from kvd.client.v2 import Unauthorized
from tests.client.cluster import A, error_body, is_pending, result

LIST = "/v2/keys/config/web?recursive=true&quorum=true"


@pytest.fixture
def client(cluster):
    return cluster.client(A, limits=Limits(watch_idle_seconds=30))


def node(name, value, index, **more):
    found = {"key": f"/config/web/{name}", "modifiedIndex": index}
    return {**found, "value": value, "createdIndex": index, **more}


def directory(name, *nodes):
    return {"key": f"/config/web/{name}", "dir": True, "nodes": list(nodes)}


def respond_with_listing(cluster, *nodes, index=50):
    assert cluster.last.target == LIST
    relisted(cluster, *nodes, index=index)


def relisted(cluster, *nodes, index):
    top = {"key": "/config/web", "dir": True, "nodes": list(nodes)}
    cluster.last.reply_with(200, {"action": "get", "node": top}, Etcd_Index=index)


def send_event(cluster, action, changed, index):
    assert "wait=true" in cluster.last.target
    found = {**changed, "modifiedIndex": index}
    cluster.last.reply_with(200, {"action": action, "node": found}, Etcd_Index=index)


class Listener:
    """A change callback that records its arguments."""

    def __init__(self):
        self.changes_seen = []

    def __call__(self, settings, changes):
        self.changes_seen.append(
            (settings.index, *((c.name, c.old, c.new) for c in changes))
        )


def test_config_exposes_the_keys_under_its_path_as_a_mapping(cluster, client):
    config = ConfigWatcher(client, "/config/web/")
    started = config.start()
    pool = directory("pool", node("pool/size", "4", 8))
    respond_with_listing(cluster, node("name", "a", 7), pool, directory("empty"))
    assert result(started) is None
    assert dict(config) == {"name": "a", "pool/size": "4"}
    assert (len(config), "name" in config, "pool" in config) == (2, True, False)
    assert config.get("other", "none") == "none"
    assert config.index == 50


def test_missing_directory_gives_an_empty_config(cluster, client):
    config = ConfigWatcher(client, "/config/web")
    started = config.start()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    assert is_pending(started)
    cluster.last.reply_with(404, error_body(100, index=40))
    assert result(started) is None
    assert (dict(config), config.index) == ({}, 40)
    send_event(cluster, "create", node("a", "1", 41), 41)
    assert dict(config) == {"a": "1"}


def test_change_callback_gets_old_and_new_values(cluster, client):
    listener = Listener()
    config = ConfigWatcher(client, "/config/web", changed=listener)
    config.start()
    respond_with_listing(
        cluster, node("a", "1", 7), node("d/x", "2", 8), node("d/y", "3", 9)
    )
    send_event(cluster, "set", node("a", "5", 51), 51)
    send_event(
        cluster, "set", node("a", "5", 52), 52
    )  # unchanged value, so no callback
    send_event(cluster, "create", node("b", "6", 53), 53)
    send_event(cluster, "delete", directory("d"), 54)
    absent = Absent.ABSENT
    assert listener.changes_seen == [
        (50, ("a", absent, "1"), ("d/x", absent, "2"), ("d/y", absent, "3")),
        (51, ("a", "1", "5")),
        (53, ("b", absent, "6")),
        (54, ("d/x", "2", absent), ("d/y", "3", absent)),
    ]
    assert config.index == 54
    assert dict(config) == {"a": "5", "b": "6"}


def test_settings_snapshot_is_immutable(cluster, client):
    config = ConfigWatcher(client, "/config/web")
    config.start()
    respond_with_listing(cluster, node("a", "1", 7))
    before = config.settings
    send_event(cluster, "set", node("a", "2", 51), 51)
    assert (before.index, dict(before.values)) == (50, {"a": "1"})
    assert (config.settings.index, config["a"]) == (51, "2")
    with pytest.raises(TypeError):
        before.values["a"] = "3"


def test_defaults_are_used_for_missing_settings(cluster, client):
    listener = Listener()
    config = ConfigWatcher(
        client,
        "/config/web",
        decode=json.loads,
        defaults={"size": 4, "name": None},
        changed=listener,
    )
    assert dict(config) == {"size": 4, "name": None}
    assert (config.index, config.age_seconds) == (0, float("inf"))
    config.start()
    respond_with_listing(cluster, node("size", "4", 7))
    send_event(cluster, "set", node("size", "5", 51), 51)
    send_event(cluster, "set", node("name", "null", 52), 52)
    send_event(cluster, "expire", node("size", None, 53), 53)
    assert listener.changes_seen == [(51, ("size", 4, 5)), (53, ("size", 5, 4))]
    assert dict(config) == {"size": 4, "name": None}


def validate_small(name, value):
    if value > 9:
        raise ValueError(f"{name} is at most 9")


def test_invalid_value_is_reported_and_last_valid_value_is_kept(cluster, client):
    listener, reported = Listener(), []
    config = ConfigWatcher(
        client,
        "/config/web",
        decode=json.loads,
        defaults={"b": 1},
        validate=validate_small,
        changed=listener,
        rejected=lambda *args: reported.append(args),
    )
    config.start()
    respond_with_listing(cluster, node("a", "1", 7), node("b", "{", 8))
    assert dict(config) == {"a": 1, "b": 1}
    send_event(cluster, "set", node("a", "10", 51), 51)
    assert (config["a"], config.index) == (1, 51)
    assert config.rejected["a"] == "ValueError: a is at most 9"
    assert [name for name, _ in reported] == ["b", "a"]
    assert reported[0][1].startswith("JSONDecodeError")
    send_event(cluster, "set", node("a", "9", 52), 52)
    send_event(cluster, "set", node("a", "[]", 53), 53)
    assert config["a"] == 9
    assert config.rejected["a"].startswith("TypeError")
    send_event(cluster, "delete", node("a", None, 54), 54)
    assert dict(config) == {"b": 1}
    assert list(config.rejected) == ["b"]
    assert [change[0] for change in listener.changes_seen] == [50, 52, 54]


def test_invalid_value_is_logged_when_there_is_no_callback(
    cluster, client, logged_warnings
):
    config = ConfigWatcher(client, "/config/web", decode=int)
    config.start()
    respond_with_listing(cluster, node("a", "secret", 7))
    (event,) = logged_warnings
    assert "secret" not in str({**event, "log_logger": None})
    assert event["name"] == "a"


def test_changes_found_by_relisting_are_reported_in_a_single_callback(cluster, client):
    listener, reported = Listener(), []
    config = ConfigWatcher(
        client,
        "/config/web",
        decode=int,
        changed=listener,
        rejected=lambda *args: reported.append(args),
    )
    config.start()
    respond_with_listing(
        cluster, node("a", "1", 7), node("b", "2", 8), node("x", "no", 9)
    )
    cluster.last.reply_with(400, error_body(401, index=2000))
    same = node("x", "no", 9, ttl=3)
    relisted(cluster, node("a", "5", 1500), node("c", "6", 1600), same, index=2000)
    assert listener.changes_seen[1:] == [
        (2000, ("a", 1, 5), ("b", 2, Absent.ABSENT), ("c", Absent.ABSENT, 6))
    ]
    assert dict(config) == {"a": 5, "c": 6}
    assert len(reported) == 1, "an invalid value is reported only once"


def test_config_keeps_its_values_during_an_outage_and_reports_how_stale_they_are(
    cluster, client
):
    config = ConfigWatcher(client, "/config/web")
    config.start()
    respond_with_listing(cluster, node("a", "1", 7))
    for seconds in (0.05, 0.2, 0.5, 1.0, 2.0, 5.0, 5.0):
        cluster.last.refuse()
        cluster.clock.advance(seconds)
    assert config["a"] == "1"
    assert config.age_seconds == 13.75
    send_event(cluster, "set", node("a", "2", 51), 51)
    # The age is unchanged, because the member that sent the event may be stale.
    assert (config["a"], config.age_seconds) == ("2", 13.75)
    cluster.last.send_headers(200)
    cluster.clock.advance(30)
    cluster.last.reply_with(200, {"health": "true"})
    assert config.age_seconds == 0


def test_config_is_updated_before_the_callback_runs(cluster, client, logged_failures):
    seen = []

    def on_change(settings, changes):
        seen.append((config.settings is settings, dict(config)))
        raise LookupError(str(changes))

    config = ConfigWatcher(client, "/config/web", changed=on_change)
    config.start()
    respond_with_listing(cluster, node("a", "1", 7), node("b", "2", 7))
    send_event(cluster, "set", node("a", "2", 51), 51)
    assert seen == [(True, {"a": "1", "b": "2"}), (True, {"a": "2", "b": "2"})]
    assert len(logged_failures) == 2
    logged_failures.clear()


def test_number_of_settings_is_limited_by_the_keys_max_argument(cluster, client):
    config = ConfigWatcher(client, "/config/web", keys_max=1)
    started = config.start()
    respond_with_listing(cluster, node("a", "1", 7), node("b", "2", 7))
    with pytest.raises(LimitExceeded):
        result(started)
    config.start()
    respond_with_listing(cluster, node("a", "1", 7))
    send_event(cluster, "set", node("b", "2", 51), 51)
    assert isinstance(config.problem, LimitExceeded)
    assert dict(config) == {"a": "1"}
    cluster.clock.advance(5)
    respond_with_listing(cluster, node("b", "2", 51), index=60)
    assert dict(config) == {"b": "2"}
    assert config.problem is None


def test_config_age_keeps_growing_while_its_watch_is_denied(cluster, client):
    config = ConfigWatcher(client, "/config/web")
    config.start()
    respond_with_listing(cluster, node("a", "1", 7))
    response = cluster.last.send_headers(200)
    cluster.clock.advance(30)
    cluster.last.reply_with(200, {"health": "true"})
    response.end()
    cluster.clock.advance(2)
    cluster.last.reply_with(401, error_body(110))
    assert isinstance(config.problem, Unauthorized)
    assert config.age_seconds == 2
    cluster.clock.advance(5)
    cluster.last.reply_with(401, error_body(110))
    assert config.age_seconds == 7


def test_closed_config_keeps_its_last_values(cluster, client):
    config = ConfigWatcher(client, "/")
    config.start()
    assert cluster.last.target == "/v2/keys/?recursive=true&quorum=true"
    top = {"dir": True, "nodes": [{"key": "/a", "value": "1", "modifiedIndex": 7}]}
    cluster.last.reply_with(200, {"action": "get", "node": top}, Etcd_Index=50)
    config.close()
    assert dict(config) == {"a": "1"}
    assert not cluster.clock.getDelayedCalls()
