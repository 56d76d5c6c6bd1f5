"""Tests registering instances in a ``ServiceRegistry``, and listing them."""

import gc
import json
import weakref
from random import Random

import pytest

from kvd.client import Closed, LimitExceeded
from kvd.client.recipes import Instance, Replaced, ServiceRegistry
from kvd.client.v3 import PermissionDenied, prefix
from tests.support.reactor_timing import count_executed_lines
from tests.unit.client.recipes.wire import FAULTS, cancel, is_waiting

pytestmark = pytest.mark.slow

KEY = "/services/web/w1"
TTL = 30


@pytest.fixture
def registry(client):
    return ServiceRegistry(client)


@pytest.fixture
def registration(run, registry):
    return run(registry.register("web", "w1", "old:80", {"zone": "a"}))


def address(store):
    kv = store.get(KEY)
    return kv and json.loads(kv.text)["address"]


def add(store, name, **more):
    value = json.dumps({"address": f"{name}:80", **more})
    return store.put(f"/services/web/{name}", value)


# -- Registering -----------------------------------------------------------------------


def test_registration_creates_and_renews_the_instance_key(member, registration, store):
    assert is_waiting(member, registration.when_lost(), 2 * TTL)
    document = json.loads(store.get(KEY).text)
    assert document.pop("session")
    assert document == {"address": "old:80", "metadata": {"zone": "a"}}


def test_replaced_instance_is_notified_logs_it_and_does_not_register_again(
    member, run, registration, other, store, log_lines
):
    newer = run(ServiceRegistry(other).register("web", "w1", "new:80"))
    run(registration.when_lost(), TTL / 2)
    with pytest.raises(Replaced):
        run(registration.when_registered())
    assert registration.is_finished
    assert (
        f"critical giving up the registration: another instance is registered as {KEY}"
        in log_lines
    )
    run(registration.stop())
    member.advance(2 * TTL)
    assert (address(store), newer.is_registered) == ("new:80", True)


def test_delayed_write_of_a_lost_instance_does_not_replace_its_successor(
    member, run, registration, other, store, wire
):
    store.delete(KEY)
    run(registration.when_lost())
    wire.plan("pause", skip=1)
    member.settle()
    assert wire.methods[-2:] == ["lease/grant", "kv/txn"]
    run(ServiceRegistry(other).register("web", "w1", "new:80"))
    wire.resume()
    with pytest.raises(Replaced):
        run(registration.when_registered())
    assert address(store) == "new:80"


def test_registration_may_be_stopped_by_the_callback_that_reports_its_replacement(
    run, registration, other, store
):
    run(ServiceRegistry(other).register("web", "w1", "new:80"))
    run(registration.when_lost())
    run(registration.when_registered().addErrback(lambda _: registration.stop()))
    assert address(store) == "new:80"


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", range(3))
def test_faulty_request_cannot_undo_a_later_registration(
    run, registry, other, store, wire, fault, step
):
    wire.plan(fault, skip=step)
    run(registry.register("web", "w1", "old:80"), 1)
    assert address(store) == "old:80"
    run(ServiceRegistry(other).register("web", "w1", "new:80"))
    wire.deliver_late_requests()
    assert address(store) == "new:80"


def test_registration_is_retried_if_the_key_changes_after_it_was_read(
    member, run, registry, store, wire
):
    wire.plan("pause", skip=2)
    registering = registry.register("web", "w1", "new:80")
    member.settle()
    add(store, "w1")
    wire.resume()
    run(registering, 1)
    assert address(store) == "new:80"


def test_registration_that_succeeds_after_a_long_outage_is_not_considered_lost(
    member, run, registry, wire
):
    wire.plan(None, None)
    wire.outage = "refuse"
    registering = registry.register("web", "w1", "a:80")
    member.advance(TTL + 1)
    wire.outage = None
    assert is_waiting(member, run(registering).when_lost(), TTL)


def test_missing_permission_to_register_is_reported(run, registry, wire):
    wire.plan("deny", skip=2)
    with pytest.raises(PermissionDenied):
        run(registry.register("web", "w1", "a:80"))


def test_instance_that_loses_its_key_is_notified_and_registered_again(
    run, registration, store, log_lines
):
    store.delete(KEY)
    assert run(registration.when_lost(), TTL / 2) == "the key expired or was deleted"
    run(registration.when_registered(), 1)
    assert address(store) == "old:80"
    assert any(f"lost the registration {KEY}" in line for line in log_lines)


@pytest.mark.parametrize("fault", ["refuse", "deny"])
def test_cut_off_instance_is_notified_before_its_key_expires_and_keeps_trying(
    member, run, registration, store, wire, fault
):
    wire.outage = fault
    run(registration.when_lost())
    assert address(store) == "old:80"
    member.advance(TTL)
    assert address(store) is None
    wire.outage = None
    run(registration.when_registered(), 1)
    assert address(store) == "old:80"


def test_stop_removes_the_key_even_if_its_deferred_is_canceled(
    member, registration, store
):
    cancel(registration.stop())
    member.settle()
    assert (address(store), registration.is_registered) == (None, False)


@pytest.mark.parametrize("step", range(3))
def test_stopping_while_registering_again_deletes_the_key(
    member, run, registration, store, wire, step
):
    wire.outage = "refuse"
    run(registration.when_lost())
    wire.outage = None
    wire.plan("pause", skip=step)
    member.advance(0.3)
    assert not registration.is_registered
    run(registration.stop())
    assert address(store) is None


def test_canceled_registration_revokes_the_lease_of_its_unconfirmed_write(
    member, run, registry, store, wire
):
    wire.plan("pause", skip=2)
    registering = registry.register("web", "w1", "a:80")
    member.settle()
    cancel(registering)
    run(registry.withdrawn())
    assert store.leases() == []


def test_registration_ends_when_its_client_is_closed(run, client, registration):
    client.close()
    run(registration.when_lost())
    with pytest.raises(Closed):
        run(registration.when_registered())


def test_canceled_waits_for_registration_changes_are_garbage_collected(registration):
    waiting = registration.when_lost()
    cancel(waiting)
    reference = weakref.ref(waiting)
    del waiting
    gc.collect()
    assert reference() is None


@pytest.mark.parametrize(
    "wrong",
    [
        *((name, "w1", "a:1") for name in ("", "a/b", "_hidden", "..")),
        *(("web", name, "a:1") for name in ("", "a/b")),
        *(("web", "w1", text) for text in ("", "a b", "a\n")),
    ],
)
def test_invalid_service_name_id_or_address_is_rejected(registry, wrong):
    with pytest.raises(ValueError, match=r"invalid (name|address)"):
        registry.register(*wrong)
    with pytest.raises(TypeError, match="from str to str"):
        registry.register("web", "w1", "a:1", {"weight": 3})


# -- Listing ---------------------------------------------------------------------------


def test_instance_list_is_loaded_by_the_time_start_completes(
    run, registry, store, wire
):
    *_, revision = (add(store, name) for name in ("w2", "w1", "nested/w3"))
    instances = registry.instances("web")
    assert (instances.now, instances.age_seconds) == ((), float("inf"))
    wire.plan("refuse")
    run(instances.start())
    assert instances.now == (Instance("w1", "w1:80"), Instance("w2", "w2:80"))
    assert (instances.index, instances.unreadable) == (revision, ())


def test_callback_runs_once_for_each_change_to_the_instance_list(run, registry, store):
    lists = []
    add(store, "w1")
    run(
        registry.instances(
            "web", lambda now: lists.append([it.id for it in now])
        ).start()
    )
    add(store, "w2")
    add(store, "w2", session="again")
    store.delete(KEY)
    store.delete(prefix("/services/"))
    assert lists == [["w1"], ["w1", "w2"], ["w2"], []]


@pytest.mark.parametrize("changes", [True, False])
def test_callback_runs_after_a_compaction_only_if_the_instances_changed(
    member, run, registry, store, wire, changes
):
    lists = []
    add(store, "w1")
    wire.plan("pause", skip=1)
    run(registry.instances("web", lists.append).start())
    store.delete(KEY)
    add(store, "w3" if changes else "w1")
    store.compact()
    wire.resume()
    member.advance(1)
    assert [now[0].id for now in lists] == ["w1", "w3"][: 1 + changes]


def test_malformed_registrations_are_listed_as_unreadable(run, registry, store):
    odd = ["", "[]", "{}", '{"address": 3}', '{"address": "a", "metadata": {"b": 1}}']
    keys = [f"/services/web/x{number}" for number in range(5)]
    store.put_all(zip(keys, odd, strict=True))
    add(store, "w1")
    run((instances := registry.instances("web")).start())
    assert [item.id for item in instances.now] == ["w1"]
    assert instances.unreadable == tuple(keys)


@pytest.mark.parametrize(
    "text",
    ["10.0.0.1:8080", "web-1.example:80", "[fe80::1%eth0]:80", "https://web-1/api"],
)
@pytest.mark.parametrize("form", ["{}", "\ufeff{}\r\n", "\t{} \n\n"])
def test_plain_address_is_listed(run, registry, store, text, form):
    store.put(KEY, form.format(text))
    run((instances := registry.instances("web")).start())
    assert (instances.now, instances.unreadable) == ((Instance("w1", text),), ())


@pytest.mark.parametrize(
    "value",
    [
        "web-1",
        "web-1:0",
        "web-1:65536",
        "a:80\nb:80",
        "a:80; include x",
        b"\xff:80",
        '{"address": "a:80", "metadata": {"zone": "\\ud800"}}',
    ],
)
def test_bad_value_is_reported_once_and_does_not_freeze_the_list(
    run, registry, store, log_lines, value
):
    run((instances := registry.instances("web")).start())
    store.put(KEY, value)
    store.put(KEY, value)
    add(store, "w2")
    assert [item.id for item in instances.now] == ["w2"]
    assert sum(f"ignoring {KEY!r}" in line for line in log_lines) == 1


def test_instance_list_stays_sorted_through_any_changes(run, registry, store):
    random, valid = Random(1), set()
    run((instances := registry.instances("web")).start())
    for _ in range(60):
        name, action = random.choice("abcde"), random.randrange(3)
        valid.discard(name)
        if action == 0:
            store.delete(f"/services/web/{name}")
        elif action == 1:
            store.put(f"/services/web/{name}", "malformed")
        else:
            add(store, name)
            valid.add(name)
        assert [item.id for item in instances.now] == sorted(valid)


@pytest.mark.source_only("counts lines of Python")
def test_one_change_does_not_visit_every_instance(run, registry, store):
    run(registry.instances("web").start())
    add(store, "warm-up")
    few = count_executed_lines(lambda: add(store, "first"))
    store.put_all((f"{KEY}{number}", '{"address": "a"}') for number in range(1000))
    assert count_executed_lines(lambda: add(store, "last")) < few + 500


def test_deeply_nested_registration_is_listed_as_unreadable(run, registry, store):
    store.put(KEY, "[" * 100_000)
    run((instances := registry.instances("web")).start())
    assert instances.unreadable == (KEY,)


def test_new_instance_lists_do_not_all_pick_the_same_instance(run, registry, store):
    store.put_all((f"{KEY}{number}", '{"address": "a"}') for number in range(20))
    picked = set()
    for _ in range(10):
        run((instances := registry.instances("web")).start())
        picked.add(instances.pick().id)
        instances.close()
    assert len(picked) > 1


def test_instance_list_can_be_started_again_after_permission_was_denied(
    run, registry, wire
):
    instances = registry.instances("web")
    wire.plan("deny")
    with pytest.raises(PermissionDenied):
        run(instances.start())
    run(instances.start())
    with pytest.raises(RuntimeError):
        instances.start()


def test_size_of_the_instance_list_is_limited(run, client, store):
    add(store, "w1")
    add(store, "w2")
    with pytest.raises(LimitExceeded):
        run(ServiceRegistry(client, instances_max=1).instances("web").start())


def test_instance_list_may_be_closed_by_its_callback(run, registry, store, wire):
    add(store, "w1")
    instances = registry.instances("web", lambda _: instances.close())
    with pytest.raises(Closed):
        run(instances.start())
    assert "watch" not in wire.methods


def test_instance_list_may_be_closed_by_the_callback_for_a_later_change(
    run, registry, store
):
    run((instances := registry.instances("web", lambda _: instances.close())).start())
    add(store, "w1")
    add(store, "w2")
    assert [instance.id for instance in instances] == ["w1"]


def test_instance_list_may_be_closed_by_the_callback_for_a_failed_start(
    run, client, registry, wire
):
    wire.outage = "refuse"
    starting = (instances := registry.instances("web")).start()
    starting.addErrback(lambda failure: (failure.type, instances.close()))
    client.close()
    assert run(starting) == (Closed, None)


def test_canceling_the_start_of_an_instance_list_stops_its_retries(
    member, registry, wire
):
    wire.outage = "refuse"
    cancel(registry.instances("web").start())
    member.advance(5)
    assert len(wire.methods) == 1
