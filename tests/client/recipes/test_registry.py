"""Tests service registration and the live list of instances."""

import gc
import json
import weakref
from urllib.parse import parse_qs

import pytest
from twisted.internet.defer import CancelledError

from kvd.client import BadResponse, Closed, LimitExceeded, Limits
from kvd.client.recipes import Instance, Replaced, ServiceRegistry
from kvd.client.v2 import Unauthorized
from tests.client.cluster import A, B, error_body, event, is_pending, result

TTL = 30
KEY = "/v2/keys/services/web/w1"
LIST = "/v2/keys/services/web?quorum=true"


@pytest.fixture
def registry(cluster):
    names = iter(["s1", "s2", "s3"])
    client = cluster.client(A, limits=Limits(watch_idle_seconds=1e6))
    return ServiceRegistry(client, ttl=TTL, unique=lambda: next(names))


def value(session="s1", address="10.0.0.1:80", **metadata):
    output = {"address": address, "metadata": metadata, "session": session}
    return json.dumps(output, separators=(",", ":"))


def node(name, index, address=None, text=None, **more):
    text = value("s", address or f"{name}:80") if text is None else text
    found = {"key": f"/services/web/{name}", "value": text}
    return {**found, "modifiedIndex": index, "createdIndex": index, **more}


def respond_to_read(cluster, text=None, index=5):
    """Respond to a registration's read of its key."""
    assert (cluster.last.method, cluster.last.target) == ("GET", f"{KEY}?quorum=true")
    if text is None:
        cluster.last.reply_with(404, error_body(100))
    else:
        cluster.last.reply_with(200, event("get", KEY[8:], text, index))


def respond_to_write(cluster, status=201, document=None, **fields):
    assert (cluster.last.method, cluster.last.target) == ("PUT", KEY)
    output = {name: texts[0] for name, texts in parse_qs(form(cluster)).items()}
    assert output == {"ttl": "30", **fields}
    cluster.last.reply_with(status, document or event("create", KEY[8:]))


def form(cluster):
    return cluster.last.body.decode()


def accept_creation(cluster, text=None, **reply):
    respond_to_write(cluster, value=text or value(), prevExist="false", **reply)


def accept_refresh(cluster, index=5, **reply):
    fields = {"refresh": "true", "prevExist": "true", "prevValue": value()}
    respond_to_write(cluster, **reply, **fields, prevIndex=str(index))


def registered(cluster, registry):
    registering = registry.register("web", "w1", "10.0.0.1:80")
    respond_to_read(cluster)
    accept_creation(cluster)
    return result(registering)


def respond_with_listing(cluster, *nodes, index=50):
    assert cluster.last.target == LIST
    directory = {"key": "/services/web", "dir": True, "nodes": list(nodes)}
    cluster.last.reply_with(200, {"action": "get", "node": directory}, Etcd_Index=index)


def send_event(cluster, action, changed, index):
    assert "wait=true" in cluster.last.target
    found = {**changed, "modifiedIndex": index}
    cluster.last.reply_with(200, {"action": action, "node": found}, Etcd_Index=index)


# Registering


def test_registration_creates_the_instance_key(cluster, registry):
    registering = registry.register("web", "w1", "10.0.0.1:80", {"zone": "a"})
    respond_to_read(cluster)
    accept_creation(cluster, value(zone="a"))
    registration = result(registering)
    assert registration.is_registered
    assert registration.instance == Instance("w1", "10.0.0.1:80", {"zone": "a"})
    assert result(registration.when_registered()) is None


def test_registration_key_is_refreshed(cluster, registry):
    registration = registered(cluster, registry)
    lost = registration.when_lost()
    for _ in range(10):
        cluster.clock.advance(10)
        accept_refresh(cluster)
    assert registration.is_registered
    assert is_pending(lost)


def test_a_restarted_instance_replaces_its_old_key(cluster, registry):
    registering = registry.register("web", "w1", "10.0.0.1:80")
    respond_to_read(cluster, value("older"), index=7)
    respond_to_write(cluster, value=value(), prevIndex="7")
    assert result(registering).is_registered


def test_registration_overwrites_an_existing_key_only_by_compare_and_swap(
    cluster, registry
):
    """A value that was written meanwhile is read first."""
    registering = registry.register("web", "w1", "10.0.0.1:80")
    respond_to_read(cluster, value("older"), index=7)
    taken = {"value": value(), "prevIndex": "7"}
    respond_to_write(cluster, 412, error_body(101), **taken)
    cluster.clock.advance(0.2)
    respond_to_read(cluster)
    accept_creation(cluster, status=412, document=error_body(105))
    cluster.clock.advance(0.2)
    assert is_pending(registering)
    respond_to_read(cluster, value("newer"), index=9)
    respond_to_write(cluster, value=value(), prevIndex="9")
    assert result(registering).is_registered


def test_stop_removes_the_key_even_if_its_deferred_is_canceled(cluster, registry):
    stopping = registered(cluster, registry).stop()
    stopping.cancel()
    with pytest.raises(CancelledError):
        result(stopping)
    assert cluster.last.method == "DELETE"
    assert not cluster.last.cancelled
    cluster.last.drop_connection()
    cluster.clock.advance(0.2)
    assert cluster.last.method == "DELETE"
    cluster.last.reply_with(200, event("compareAndDelete"))
    assert not cluster.clock.getDelayedCalls()


def test_canceled_waits_for_registration_changes_are_garbage_collected(
    cluster, registry
):
    registration = registered(cluster, registry)
    references = []

    def listen(received):
        received.addErrback(lambda _: None).cancel()
        references.append(weakref.ref(received))

    listen(registration.when_lost())
    cluster.clock.advance(10)
    cluster.last.reply_with(404, error_body(100))
    listen(registration.when_registered())
    gc.collect()
    assert [item() for item in references] == [None, None]


def test_registration_retries_through_failures(cluster, registry):
    registering = registry.register("web", "w1", "10.0.0.1:80")
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    respond_to_read(cluster)
    cluster.last.drop_connection()
    respond_to_read(cluster, value())
    assert result(registering).is_registered


def test_registration_that_succeeds_after_a_long_outage_is_not_considered_lost(
    cluster, registry
):
    registering = registry.register("web", "w1", "10.0.0.1:80")
    respond_to_read(cluster)
    for _ in range(300):
        cluster.last.refuse()
        cluster.clock.advance(0.2)
    accept_creation(cluster)
    lost = result(registering).when_lost()
    cluster.clock.advance(9.9)
    assert is_pending(lost)


def test_a_missing_permission_to_register_is_reported(cluster, registry):
    registering = registry.register("web", "w1", "10.0.0.1:80")
    cluster.last.reply_with(401, error_body(110))
    with pytest.raises(Unauthorized):
        result(registering)
    registering = registry.register("web", "w1", "10.0.0.1:80")
    cluster.last.reply_with(200, b"<html>")
    with pytest.raises(BadResponse):
        result(registering)
    assert not cluster.clock.getDelayedCalls()


def test_instance_that_loses_its_key_is_notified_and_reregistered(cluster, registry):
    registration = registered(cluster, registry)
    lost = registration.when_lost()
    cluster.clock.advance(10)
    accept_refresh(cluster, status=404, document=error_body(100))
    assert result(lost) == "the key expired or was deleted"
    assert result(registration.when_lost()) == "the key expired or was deleted"
    again = registration.when_registered()
    assert not registration.is_registered
    respond_to_read(cluster)
    accept_creation(cluster)
    assert result(again) is None
    assert registration.is_registered
    cluster.clock.advance(10)
    accept_refresh(cluster)


def test_disconnected_instance_is_notified_before_its_key_expires(cluster, registry):
    registration = registered(cluster, registry)
    lost = registration.when_lost()
    cluster.clock.advance(10)
    while not lost.called:
        cluster.last.refuse()
        cluster.clock.advance(0.2)
    assert 26 < cluster.clock.seconds() <= 27.2
    assert result(lost).startswith(f"the TTL could not be renewed in time: {A}")
    again = registration.when_registered()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    # The key may not have expired yet.
    respond_to_read(cluster, value(), index=7)
    respond_to_write(cluster, value=value(), prevIndex="7")
    assert result(again) is None


def test_reregistration_retries_after_permission_is_denied(cluster, registry):
    registration = registered(cluster, registry)
    cluster.clock.advance(10)
    accept_refresh(cluster, status=404, document=error_body(100))
    cluster.last.reply_with(401, error_body(110, "no rights"))
    assert "no rights" in result(registration.when_lost())
    cluster.clock.advance(0.2)
    respond_to_read(cluster)
    accept_creation(cluster)
    assert registration.is_registered


def test_replaced_instance_is_notified_and_does_not_reregister(cluster, registry):
    registration = registered(cluster, registry)
    cluster.clock.advance(10)
    accept_refresh(cluster, status=412, document=error_body(101))
    respond_to_read(cluster, value("newer"))
    again = registration.when_registered()
    respond_to_read(cluster, value("newer"))
    with pytest.raises(Replaced):
        result(again)
    with pytest.raises(Replaced):
        result(registration.when_registered())
    assert registration.is_finished
    assert "another instance" in result(registration.when_lost())
    assert not cluster.clock.getDelayedCalls()
    result_of_stop = registration.stop()
    assert cluster.last.method == "DELETE"
    cluster.last.reply_with(412, error_body(101))
    assert result(result_of_stop) is None


def test_a_stopped_instance_removes_its_own_key(cluster, registry):
    registration = registered(cluster, registry)
    lost = registration.when_lost()
    stopped = registration.stop()
    assert result(lost) == "the registration was stopped"
    assert cluster.last.method == "DELETE"
    assert "prevValue" in cluster.last.target
    cluster.last.reply_with(200, event("compareAndDelete"))
    assert result(stopped) is None
    assert registration.is_finished
    with pytest.raises(Closed):
        result(registration.when_registered())
    assert not cluster.clock.getDelayedCalls()


def test_stopping_during_reregistration_still_deletes_the_instance_key(
    cluster, registry
):
    registration = registered(cluster, registry)
    cluster.clock.advance(10)
    accept_refresh(cluster, status=404, document=error_body(100))
    again = registration.when_registered()
    stopped = registration.stop()
    with pytest.raises(Closed):
        result(again)
    assert cluster.last.method == "DELETE"
    cluster.last.reply_with(404, error_body(100))
    assert result(stopped) is None
    assert not cluster.clock.getDelayedCalls()


def test_canceled_registration_deletes_its_possibly_written_key(cluster, registry):
    registering = registry.register("web", "w1", "10.0.0.1:80")
    respond_to_read(cluster)
    registering.cancel()
    with pytest.raises(CancelledError):
        result(registering)
    assert cluster.last.method == "DELETE"
    cluster.last.reply_with(404, error_body(100))
    assert not cluster.clock.getDelayedCalls()


def test_registration_ends_when_its_client_is_closed(cluster):
    client = cluster.client(A)
    registration = registered(
        cluster, ServiceRegistry(client, ttl=TTL, unique=lambda: "s1")
    )
    client.close()
    cluster.clock.advance(10)
    cluster.clock.pump([0.2] * 100)
    assert registration.is_finished
    assert not cluster.clock.getDelayedCalls()


@pytest.mark.parametrize(
    "wrong",
    [
        ("we/b", "w1", "a:1"),
        ("web", "_w", "a:1"),
        ("web", "..", "a:1"),
        ("web", "", "a:1"),
        ("web", "w1", ""),
        ("web", "w1", "a b"),
    ],
)
def test_invalid_service_name_id_or_address_is_rejected(registry, wrong):
    with pytest.raises(ValueError, match=r"invalid (name|address)"):
        registry.register(*wrong)
    with pytest.raises(TypeError, match="from str to str"):
        registry.register("web", "w1", "a:1", {"weight": 3})


# Listing


def test_instance_list_is_loaded_by_the_time_start_completes(cluster, registry):
    instances = registry.instances("web")
    assert (instances.now, instances.age_seconds) == ((), float("inf"))
    started = instances.start()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    assert is_pending(started)
    respond_with_listing(cluster, node("w2", 9), node("w1", 7), node("d", 3, dir=True))
    assert result(started) is None
    assert instances.now == (Instance("w1", "w1:80"), Instance("w2", "w2:80"))
    assert instances.index == 50


def test_callback_runs_once_for_each_change_to_the_instance_list(cluster, registry):
    lists = []
    instances = registry.instances("web", lambda now: lists.append([e.id for e in now]))
    instances.start()
    respond_with_listing(cluster, node("w1", 7), index=50)
    send_event(cluster, "create", node("w2", 51), 51)
    # The same instance registers again, which does not change the list.
    again = node("w2", 52, text=value("another", "w2:80"))
    send_event(cluster, "compareAndSwap", again, 52)
    send_event(cluster, "expire", node("w1", 53), 53)
    assert lists == [["w1"], ["w1", "w2"], ["w2"]]
    assert instances.index == 53
    send_event(cluster, "delete", {"key": "/services", "dir": True}, 54)
    assert lists[3:] == [[]]


def test_callback_runs_after_a_relist_only_if_the_instances_changed(cluster, registry):
    lists = []
    instances = registry.instances("web", lists.append)
    instances.start()
    respond_with_listing(cluster, node("w1", 7))
    relist = f"{LIST}&recursive=true&sorted=true"
    for nodes, index in (([node("w1", 7)], 2000), ([node("w3", 9)], 4000)):
        cluster.last.reply_with(400, error_body(401, index=index))
        assert cluster.last.target == relist
        directory = {"key": "/services/web", "dir": True, "nodes": nodes}
        reply = {"action": "get", "node": directory}
        cluster.last.reply_with(200, reply, Etcd_Index=index)
    assert [[instance.id for instance in now] for now in lists] == [["w1"], ["w3"]]
    assert instances.index == 4000


def test_instance_list_reports_how_stale_it_is(cluster):
    client = cluster.client(
        A, B, limits=Limits(watch_idle_seconds=20, request_seconds=5)
    )
    instances = ServiceRegistry(client).instances("web")
    instances.start()
    cluster.clock.advance(1)
    respond_with_listing(cluster, node("w1", 7), index=50)
    assert instances.age_seconds == 1
    cluster.last.send_headers(200, Etcd_Index=50)
    cluster.clock.advance(20)
    cluster.last.reply_with(200, {"health": "true"})
    assert instances.age_seconds == 0
    # During an outage, the list is kept and its age grows.
    cluster.clock.advance(20)
    cluster.last.reply_with(503, {"health": "false"})
    for _ in range(30):
        cluster.clock.advance(5)
        if not cluster.last.outcome.called:
            cluster.last.refuse()
    assert [instance.id for instance in instances.now] == ["w1"]
    assert instances.age_seconds == 170
    cluster.clock.advance(5)
    assert "waitIndex=51" in cluster.last.target
    send_event(cluster, "create", node("w2", 51), 51)
    assert instances.age_seconds == 175, "the event may have been delayed"
    cluster.last.send_headers(200)
    cluster.clock.advance(20)
    cluster.last.reply_with(200, {"health": "true"})
    assert instances.age_seconds == 0
    assert [instance.id for instance in instances.now] == ["w1", "w2"]


def test_malformed_registrations_are_listed_as_unreadable(cluster, registry):
    instances = registry.instances("web")
    instances.start()
    odd = ["", "[]", "{}", '{"address": 3}', '{"address": "a", "metadata": {"b": 1}}']
    nodes = [node(f"x{number}", 3, text=text) for number, text in enumerate(odd)]
    respond_with_listing(cluster, *nodes, node("w1", 7))
    assert [item.id for item in instances.now] == ["w1"]
    assert instances.unreadable == tuple(f"/services/web/x{item}" for item in range(5))


def test_instance_list_can_be_started_again_after_permission_was_denied(
    cluster, registry
):
    instances = registry.instances("web")
    started = instances.start()
    cluster.last.reply_with(401, error_body(110))
    with pytest.raises(Unauthorized):
        result(started)
    started = instances.start()
    respond_with_listing(cluster, node("w1", 7))
    assert result(started) is None
    with pytest.raises(RuntimeError):
        instances.start()


def test_instance_list_reports_a_denied_watch_and_recovers(
    cluster, registry, logged_warnings
):
    instances = registry.instances("web")
    instances.start()
    respond_with_listing(cluster, node("w1", 7))
    cluster.last.reply_with(401, error_body(110))
    assert isinstance(instances.problem, Unauthorized)
    cluster.clock.advance(5)
    cluster.last.reply_with(401, error_body(110))
    assert [instance.id for instance in instances.now] == ["w1"]
    assert instances.age_seconds == 5
    cluster.clock.advance(5)
    respond_with_listing(cluster, node("w2", 9))
    assert instances.problem is None
    assert [instance.id for instance in instances.now] == ["w2"]
    assert instances.age_seconds == 0
    assert len(logged_warnings) == 1


def test_size_of_the_instance_list_is_limited_by_the_instances_max_argument(cluster):
    registry = ServiceRegistry(cluster.client(A), instances_max=2)
    instances = registry.instances("web")
    started = instances.start()
    respond_with_listing(cluster, *(node(f"w{number}", 7) for number in range(3)))
    with pytest.raises(LimitExceeded):
        result(started)
    started = instances.start()
    respond_with_listing(cluster, *(node(f"w{number}", 7) for number in range(2)))
    send_event(cluster, "create", node("w9", 51), 51)
    assert isinstance(instances.problem, LimitExceeded)
    assert len(instances.now) == 2


def test_exception_in_callback_is_logged_and_tracking_continues(
    cluster, registry, logged_failures
):
    def on_change(now):
        raise LookupError(len(now))

    instances = registry.instances("web", on_change)
    instances.start()
    respond_with_listing(cluster, node("w1", 7))
    send_event(cluster, "create", node("w2", 51), 51)
    assert len(instances.now) == 2
    assert [item.type for item in logged_failures] == [LookupError, LookupError]
    logged_failures.clear()


def test_closed_instance_list_keeps_its_contents_and_stops_watching(cluster, registry):
    instances = registry.instances("web")
    started = instances.start()
    instances.close()
    with pytest.raises(Closed):
        result(started)
    assert not cluster.clock.getDelayedCalls()
    started = instances.start()
    respond_with_listing(cluster, node("w1", 7))
    instances.close()
    assert cluster.last.cancelled
    assert [instance.id for instance in instances.now] == ["w1"]
    assert not cluster.clock.getDelayedCalls()


def test_instance_list_may_be_closed_by_its_callback(cluster, registry):
    instances = registry.instances("web", lambda _: instances.close())
    started = instances.start()
    respond_with_listing(cluster, node("w1", 7))
    with pytest.raises(Closed):
        result(started)
    assert not cluster.clock.getDelayedCalls()


def test_canceling_the_start_of_an_instance_list_stops_its_retries(cluster, registry):
    started = registry.instances("web").start()
    cluster.last.refuse()
    started.cancel()
    with pytest.raises(CancelledError):
        result(started)
    assert not cluster.clock.getDelayedCalls()
