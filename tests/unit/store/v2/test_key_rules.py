"""The rules for v2 keys. Each check is also shown to catch an injected bug."""

import itertools
import time

import pytest

from kvd.errors import KvdError, RequestError
from kvd.store.v2 import mutations, snapshot
from kvd.store.v2.commands import Command, Op, decode_command, encode_command
from kvd.store.v2.events import Event
from kvd.store.v2.expiry import ExpiryIndex
from kvd.store.v2.machine import V2
from tests.unit.store.v2.states import state_of

SECOND = 1_000_000_000
NOW = 1_700_000_000 * SECOND


# -- Keys expire only through the Raft log ---------------------------------------------


def ttl_needs_the_log(make_subject, make) -> None:
    subject = make_subject(make)
    subject.set("/k", "1", expiration_ns=NOW + SECOND)
    subject.now = NOW + 3600 * SECOND  # an hour overdue
    assert subject.get("/k").node.value == "1"
    subject.set("/other", "1")
    subject.v2.publish()
    assert subject.keys() == ["/k", "/other"]
    bodies = subject.v2.due_requests(time_ns=subject.now)
    assert subject.keys() == ["/k", "/other"]  # due_requests() expires nothing.
    (body,) = bodies
    (event,) = subject.apply(body)
    assert (event.action, event.node.key) == ("expire", "/k")
    assert subject.keys() == ["/other"]


class ExpiresOnItsOwn(V2):
    """An injected bug: a follower expires keys by its own clock."""

    def apply(self, *, index, time_ns, body):
        value = super().apply(index=index, time_ns=time_ns, body=body)
        mutations.expire(self._store, Command(Op.SYNC, "", expiration_ns=time_ns), 0)
        return value


@pytest.mark.source_only("subclasses a compiled class")
def test_keys_expire_only_through_raft_entries_proposed_by_the_leader(make_subject):
    ttl_needs_the_log(make_subject, V2)
    with pytest.raises((AssertionError, ValueError)):
        ttl_needs_the_log(make_subject, ExpiresOnItsOwn)


# -- A key expires exactly once, and never early ---------------------------------------


def ttl_once(make_subject, make) -> None:
    subject = make_subject(make)
    subject.set("/k", "1", expiration_ns=NOW + 10 * SECOND)
    assert subject.v2.due_requests(time_ns=NOW + 10 * SECOND - 1) == ()
    assert subject.sync(NOW + 10 * SECOND - 1) == ()  # It does not expire early.
    subject = subject.restarted()
    assert subject.sync(NOW - 3600 * SECOND) == ()  # a new leader's clock is behind
    assert subject.get("/k").node.expiration_ns == NOW + 10 * SECOND
    assert len(subject.v2.due_requests(time_ns=NOW + 10 * SECOND)) == 1
    events = subject.sync(NOW + 10 * SECOND)
    assert [event.node.key for event in events] == ["/k"]  # It does expire.
    assert subject.sync(NOW + 20 * SECOND) == ()  # It expires only once.
    assert subject.v2.index == 2


class ForgetsExpiriesAtRestart(V2):
    def _install_snapshot(self, replace_store):
        super()._install_snapshot(replace_store)
        self._store.expiries = ExpiryIndex()


@pytest.mark.source_only("subclasses a compiled class")
def test_key_expires_exactly_once_and_on_time_across_a_restart(make_subject):
    ttl_once(make_subject, V2)
    with pytest.raises(AssertionError):
        ttl_once(make_subject, ForgetsExpiriesAtRestart)


def test_nodes_expire_in_order_of_time_and_then_path(subject):
    for path, instant in [("/b", 2), ("/a", 2), ("/z", 1), ("/later", 3)]:
        subject.set(path, expiration_ns=NOW + instant)
    events = subject.sync(NOW + 2)
    assert [event.node.key for event in events] == ["/z", "/a", "/b"]
    assert [event.etcd_index for event in events] == [5, 6, 7]
    assert events[0].prev.expiration_ns == NOW + 1
    assert subject.v2.stats.expirations == 3


def test_directory_expires_with_its_subtree_as_one_event(subject):
    subject.set("/d", dir=True, expiration_ns=NOW + 2)
    subject.set("/d/short", expiration_ns=NOW + 1)
    subject.set("/d/long", expiration_ns=NOW + 9)
    subject.set("/d/permanent")
    events = subject.sync(NOW + 2)
    assert [event.node.key for event in events] == ["/d/short", "/d"]
    assert events[1].node.dir
    assert subject.sync(NOW + 9) == ()
    assert subject.set("/d/new").node.modified_index == 7
    assert subject.get("/d").node.expiration_ns is None


def test_expiry_of_many_keys_is_split_into_raft_entries_of_bounded_size(subject):
    """Expiry has limits on the nodes per entry and on the entries per call."""
    from kvd.store.v2.machine import EXPIRE_MAX, SYNCS_MAX

    keys = EXPIRE_MAX * SYNCS_MAX + 3
    for number in range(keys):
        subject.set(f"/k{number}", expiration_ns=NOW)
    bodies = subject.v2.due_requests(time_ns=NOW)
    assert len(bodies) == SYNCS_MAX
    assert [len(subject.apply(body)) for body in bodies] == [EXPIRE_MAX] * SYNCS_MAX
    (rest,) = subject.v2.due_requests(time_ns=NOW)
    assert len(subject.apply(rest)) == 3
    assert subject.v2.due_requests(time_ns=NOW) == ()


# -- Apply is deterministic ------------------------------------------------------------


def every_kind_of_request(subject) -> None:
    subject.set("/a/b", "1")
    subject.set("/a/c", "2", expiration_ns=NOW + SECOND)
    subject.create("/a/d", dir=True)
    for name in "hgfedcba":
        subject.post("/a/q", name)
        subject.set(f"/a/d/{name}", expiration_ns=NOW + SECOND)
    subject.update("/a/d", expiration_ns=NOW + 2 * SECOND)
    subject.cas("/a/b", "3", prev_value="1")
    subject.cas("/a/b", "3", prev_value="no")
    subject.cad("/a/b", prev_index=99)
    subject.delete("/a/q", recursive=True)
    subject.set("/a/c", refresh=True, expiration_ns=NOW + SECOND)
    subject.sync(NOW + SECOND)


def same_log_same_state(make_subject, make) -> None:
    """Check that reads, watches and snapshots never affect the replicated state."""
    first = make_subject(make)
    every_kind_of_request(first)
    second = make_subject(make)
    watched = second.watch("/a", recursive=True, stream=True)
    for now, body in first.log:
        second.now = now
        second.apply(body)
        second.get("/", recursive=True)
        second.v2.snapshot()
        second.v2.due_requests(time_ns=NOW + 99 * SECOND)
    assert watched
    assert state_of(second.v2) == state_of(first.v2)
    responses = [make_subject(make), make_subject(make)]
    for now, body in first.log:
        notified = []
        for subject in responses:
            subject.now = now
            notified.append(repr(subject.apply(body)))
        assert notified[0] == notified[1]


class ReadsTheClock(V2):
    def apply(self, *, index, time_ns, body):
        del time_ns
        return super().apply(index=index, time_ns=time.time_ns(), body=body)


class CountsReads(V2):
    """A bug: local reads leak into the replicated counters."""

    def get(self, path, *, recursive, sorted):
        self._store.stats.sets_success += 1
        return super().get(path, recursive=recursive, sorted=sorted)


@pytest.mark.source_only("subclasses a compiled class")
def test_applying_commands_is_deterministic(make_subject):
    same_log_same_state(make_subject, V2)
    for mutant in (ReadsTheClock, CountsReads):
        with pytest.raises(AssertionError):
            same_log_same_state(make_subject, mutant)


# -- No input can crash the state machine ----------------------------------------------

POISON_PATHS = [
    "/" + "/".join(["a"] * 3_000),
    "/" + "/".join(f"s{n}" for n in range(3_000)),
    "/\ud800/\udfff",  # Surrogates that do not represent escaped bytes.
    "/\udc80\udcff",  # Surrogates that do represent escaped bytes.
    "/nul\0/\0",
    "/" + "".join(map(chr, range(1, 32))) * 1_000,
    "/..",
    "/.",
    "/" + "n" * 1_000_000,
]
POISON_VALUES = ["\x01\x1f\x7f" * 350_000, "\ud800", "\udc80", "\0", "\u2028<&>"]
POISON_TTLS = [
    (2**63 - NOW) // SECOND,
    0,
    1,
    2**31,
    9_223_372_036,
    9_223_372_037,
    2**63 - 1,
    2**63,
    2**64 - 1,
]
POISON_INDEXES = [0, 1, 2**63, 2**64 - 1]


def survives_poison(make_subject, make) -> None:
    from kvd.frontend.v2.key_json import ttl_seconds
    from kvd.store.v2.expiry import expiration_from_ttl

    subject = make_subject(make)
    seen = subject.watch("/", recursive=True, stream=True)
    for path, op in itertools.product(POISON_PATHS, Op):
        subject.do(op, path, value="v", recursive=True, prev_index=1)
        subject.set(path, "v")
    for value in POISON_VALUES:
        subject.set("/v", value)
        subject.cas("/v", value, prev_value=value)
    for ttl, op in itertools.product(POISON_TTLS, Op):
        instant = expiration_from_ttl(NOW, ttl)
        subject.do(op, "/t", value="v", expiration_ns=instant)
        if instant is not None:
            assert -(2**63) <= ttl_seconds(instant, now_ns=NOW) < 2**63
    for index in POISON_INDEXES:
        subject.cas("/t", "v", prev_index=index)
        subject.cad("/t", prev_index=index)
    subject.v2.get("/", recursive=True, sorted=True)
    again = subject.restarted()
    assert state_of(again.v2) == state_of(subject.v2)
    for path in POISON_PATHS:
        subject.delete("/" + path.split("/")[1], recursive=True)
    assert seen


class UsesDatetime(V2):
    """An injected bug: using datetime, which overflows after the year 9999."""

    def apply(self, *, index, time_ns, body):
        from datetime import UTC, datetime, timedelta

        instant = decode_command(body).expiration_ns
        if instant is not None:
            seconds = (instant - time_ns) // SECOND
            datetime(2262, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds * 40)
        return super().apply(index=index, time_ns=time_ns, body=body)


@pytest.mark.source_only("plants a bug in a subclass of a compiled class")
@pytest.mark.slow
def test_extreme_inputs_never_crash_the_state_machine(make_subject):
    survives_poison(make_subject, V2)
    with pytest.raises(OverflowError):
        survives_poison(make_subject, UsesDatetime)


def test_command_encoder_rejects_numbers_too_large_for_their_field():
    with pytest.raises(RequestError):
        encode_command(Command(Op.SET, "/k", prev_index=2**64))
    with pytest.raises(RequestError):
        encode_command(Command(Op.SET, "/k", expiration_ns=2**63))


# -- Indexes are unique and increasing -------------------------------------------------


def indexes_are_unique(make_subject, make) -> None:
    subject, other = make_subject(make), make_subject(make)
    every_kind_of_request(subject)
    seen: list[int] = []
    for now, body in subject.log:
        other.now = now
        response = other.apply(body)
        for event in response if type(response) is tuple else (response,):
            if isinstance(event, Event):
                assert event.node.modified_index == event.etcd_index
                seen.append(event.etcd_index)
            else:
                assert event.index == other.v2.index
    assert seen == list(range(1, len(seen) + 1))  # Failed operations consume no index.
    assert other.v2.index == subject.v2.index == len(seen)
    assert state_of(other.v2) == state_of(subject.v2)


class FailuresUseAnIndex(V2):
    def apply(self, *, index, time_ns, body):
        value = super().apply(index=index, time_ns=time_ns, body=body)
        if isinstance(value, KvdError):
            self._store.index += 1
        return value


@pytest.mark.source_only("subclasses a compiled class")
def test_modified_index_is_unique_and_increasing_on_all_members(make_subject):
    indexes_are_unique(make_subject, V2)
    with pytest.raises(AssertionError):
        indexes_are_unique(make_subject, FailuresUseAnIndex)


# -- Compare-and-swap and compare-and-delete are atomic --------------------------------


def compare_is_atomic(make_subject, make) -> None:
    """Check each combination of matching, mismatching and absent conditions."""
    values = {None: "", "1": "", "x": "[x != 1]"}
    indexes = {0: "", 1: "", 7: "[7 != 1]"}
    for op, value, index in itertools.product(
        (Op.COMPARE_AND_SWAP, Op.COMPARE_AND_DELETE), values, indexes
    ):
        subject = make_subject(make)
        subject.set("/k", "1")
        before = state_of(subject.v2)
        response = subject.do(op, "/k", value="2", prev_value=value, prev_index=index)
        cause = " ".join(part for part in (values[value], indexes[index]) if part)
        if cause:
            assert isinstance(response, RequestError), (op, value, index)
            assert (response.code, response.cause, response.index) == (101, cause, 1)
            assert subject.get("/k").node.value == "1"
            if op is Op.COMPARE_AND_DELETE:  # counts as success, changes nothing else
                subject.v2.stats.compare_and_deletes_success -= 1
            else:
                subject.v2.stats.compare_and_swaps_fail -= 1
            assert state_of(subject.v2) == before
        else:
            assert isinstance(response, Event)
            left = [] if op is Op.COMPARE_AND_DELETE else ["/k"]
            assert subject.keys() == left
    # prevExist: only one of two creators wins.
    subject = make_subject(make)
    assert isinstance(subject.create("/k", "1"), Event)
    assert subject.create("/k", "2").code == 105
    assert subject.get("/k").node.value == "1"


@pytest.mark.source_only("patches compiled code")
def test_compare_and_swap_and_compare_and_delete_are_atomic(make_subject, monkeypatch):
    compare_is_atomic(make_subject, V2)
    original = mutations._compare_failure_cause
    monkeypatch.setattr(
        mutations,
        "_compare_failure_cause",
        lambda command, old: original(command._replace(prev_index=0), old),
    )
    with pytest.raises(AssertionError):
        compare_is_atomic(make_subject, V2)


# -- In-order key names are unique -----------------------------------------------------


def in_order_names_are_unique(make_subject, make) -> None:
    subject = make_subject(make)
    names = [subject.post("/q").node.key for _ in range(3)]
    for key in names[:2]:
        subject.delete(key)
    subject = subject.restarted()
    names += [subject.post("/q").node.key for _ in range(3)]
    assert names == sorted(set(names))
    assert names[-1] == f"/q/{subject.v2.index:020d}"


class CountsChildren(V2):
    """An injected bug: in-order keys use a counter that is lost on restart."""

    made = 0

    def apply(self, *, index, time_ns, body):
        command = decode_command(body)
        if command.op is Op.CREATE_IN_ORDER:
            self.made += 1
            path = f"{command.path}/{self.made:020d}"
            body = encode_command(command._replace(op=Op.CREATE, path=path))
        return super().apply(index=index, time_ns=time_ns, body=body)


@pytest.mark.source_only("subclasses a compiled class")
def test_in_order_keys_stay_unique_after_a_restart(make_subject):
    in_order_names_are_unique(make_subject, V2)
    with pytest.raises((AssertionError, AttributeError)):
        in_order_names_are_unique(make_subject, CountsChildren)


# -- TTL refreshes and hidden keys -----------------------------------------------------


def test_ttl_refresh_notifies_no_watcher(subject):
    far = NOW + 99 * SECOND
    subject.set("/k", "1")
    live = subject.watch("/", recursive=True, stream=True)
    one = subject.watch("/k")
    subject.set("/k", refresh=True, expiration_ns=far)
    subject.update("/k", refresh=True, expiration_ns=far)
    subject.cas("/k", refresh=True, prev_index=3, expiration_ns=far)
    assert subject.v2.index == 4  # Each refresh still consumed an index.
    replay = subject.watch("/k", since=2)
    assert live == one == replay == []
    subject.set("/k", "2")
    assert one.steps() == live.steps() == replay.steps() == [("set", "/k", 5)]


def test_underscore_prefixed_keys_are_hidden_from_parent_listings_and_watches(subject):
    root = subject.watch("/", recursive=True, stream=True)
    above = subject.watch("/a", recursive=True, stream=True)
    inside = subject.watch("/a/_h", recursive=True, stream=True)
    itself = subject.watch("/a/_h/k", stream=True)
    subject.set("/a/_h/k", "1")
    assert subject.keys() == ["/a"]
    assert subject.get("/a/_h").node.nodes[0].key == "/a/_h/k"
    assert root == above == []
    assert inside.steps() == itself.steps() == [("set", "/a/_h/k", 1)]
    subject.set("/a/_h/_i/k", "1")
    assert len(inside) == 1
    assert subject.watch("/a", recursive=True, since=1).steps() == []


def test_snapshot_format_version_is_1():
    assert snapshot.VERSION == 1
