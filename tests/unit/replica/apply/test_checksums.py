"""State checksums, and their exchange through the Raft log."""

from functools import partial

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.replica.apply.checksums import CHECK_REQUEST, NAME, encode_checksum_report
from kvd.store.membership.codec import encode_version_request
from kvd.store.state_machine import run_to_completion
from kvd.store.v2 import checksum
from kvd.store.v2.accounts import PutUser
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.machine import V2
from kvd.store.v2.tree import BUCKET_MAX
from tests.support.reactor_timing import ITERATION_MAX_MS, longest_iteration_ms
from tests.support.sizes import random_runs
from tests.unit.replica.apply.conftest import Machines
from tests.unit.store.v2.states import state_of


def run_checksum(checking):
    while True:
        try:
            next(checking)
        except StopIteration as done:
            return done.value


def request_checksum(machines):
    """Apply a check request and return the resulting checksum."""
    machines.request(NAME, CHECK_REQUEST)
    return run_checksum(machines.applier.checksums.checking)


def machines_with_keys(count=20, order=1):
    """
    Return state machines whose content does not depend on the insertion ``order``.
    """
    machines = Machines()
    machines.bootstrap(3)
    for number in range(count):
        machines.set(f"/a/{number}", "")
        machines.set(f"/b/c{number}", "")
    for number in range(count)[::order]:
        machines.v2._store.root.get("a").put(f"new{number}", b"x" * 30)
    return machines


def test_checksum_does_not_depend_on_the_order_in_which_keys_are_held_in_memory():
    one, other = machines_with_keys(), machines_with_keys(order=-1)
    assert list(one.applier.snapshot()) != list(other.applier.snapshot())
    assert request_checksum(one) == request_checksum(other)


def test_state_checksum_is_the_same_after_a_restore_from_a_snapshot():
    machines = machines_with_keys(BUCKET_MAX)
    restored = machines.restarted()
    assert list(machines.applier.snapshot()) != list(restored.applier.snapshot())
    assert request_checksum(machines) == request_checksum(restored)


def test_state_checksum_does_not_depend_on_how_v2_directories_are_stored_in_memory():
    machines, other = Machines(), Machines()
    path = "/".join(str(number % 7) for number in range(300))
    machines.set(f"/{path}/end", "x")
    other.set(f"/{path}/end", "x")
    above = other.v2._store.root
    # Split the compressed chain into separate directories.
    for name in path.split("/"):
        above.put(name, below := above.get(name).clone(above.epoch))
        above = below
    assert (
        request_checksum(machines)
        == request_checksum(other)
        == request_checksum(machines.restarted())
    )
    machines.set(f"/{path[:9]}/fork", "y")
    assert request_checksum(machines) == request_checksum(machines.restarted())


def test_checksum_excludes_event_history_and_statistics_counters():
    one, other = V2(history_max=1000), V2(history_max=1)
    for machine in (one, other):
        for number in range(9):
            body = encode_command(Command(Op.SET, f"/a/{number}"))
            machine.apply(index=1, time_ns=1, body=body)
    other.get("/a", recursive=True, sorted=True)
    assert state_of(one) != state_of(other)
    assert run_checksum(one.compute_checksum()) == run_checksum(
        other.compute_checksum()
    )


@pytest.mark.parametrize(
    "change",
    [
        lambda m: m.set("/a/3", "x"),
        lambda m: m.request("v2", encode_command(Command(Op.DELETE, "/a/3"))),
        lambda m: m.apply_auth_change(PutUser("x", "hash")),
        lambda m: m.request("cluster", encode_version_request("3.5.0")),
        lambda m: setattr(m.v2._store, "index", 1),
        lambda m: setattr(m.v2._store.root, "created", 1),
        lambda m: setattr(m.v2._store.root.get("a"), "expiration_ns", 1),
    ],
)
def test_any_state_change_changes_the_checksum(change):
    machines = machines_with_keys()
    before = request_checksum(machines)
    change(machines)
    assert request_checksum(machines) != before


@settings(max_examples=random_runs(60), deadline=None)
@given(number=st.integers(0, 19), bit=st.integers(0, 30 * 8 - 1))
def test_flipped_bit_changes_the_checksum(number, bit):
    machines = machines_with_keys()
    before = request_checksum(machines)
    directory = machines.v2._store.root.get("a")
    node = bytearray(directory.get(f"new{number}"))
    node[bit // 8] ^= 1 << bit % 8
    directory.put(f"new{number}", bytes(node))
    assert request_checksum(machines) != before


def test_swapping_two_values_changes_the_checksum():
    machines = machines_with_keys()
    directory = machines.v2._store.root.get("a")
    directory.put("one", b"1" * 30)
    directory.put("two", b"2" * 30)
    before = request_checksum(machines)
    directory.put("one", b"2" * 30)
    directory.put("two", b"1" * 30)
    assert request_checksum(machines) != before


def test_checksum_ignores_writes_applied_after_the_corruption_check_was_requested():
    machines = machines_with_keys()
    before = request_checksum(machines)
    machines.request(NAME, CHECK_REQUEST)
    checking = machines.applier.checksums.checking
    machines.set("/a/3", "later")
    machines.set("/new/3", "later")
    machines.apply_auth_change(PutUser("x", "hash"))
    assert run_checksum(checking) == before


@pytest.mark.source_only("patches compiled code")
def test_checksum_of_large_values_is_computed_incrementally(monkeypatch):
    monkeypatch.setattr(checksum, "STEP_BYTES", 1 << 16)
    machines = Machines()
    for number in range(30):
        machines.set(f"/d/{number}", "x" * (1 << 15))
        machines.set(f"/d/d/{number}", "")
    machines.request(NAME, CHECK_REQUEST)
    steps = sum(1 for _ in machines.applier.checksums.checking)
    assert steps > 15


@pytest.mark.source_only("inspects a compiled object")
def test_computing_the_checksum_of_a_large_store_does_not_block_the_reactor():
    machines = Machines()
    root = machines.v2._store.root
    for number in range(60_000):
        root.put(f"key{number}", b"x" * 50)
    for number in range(6):
        root.put(f"large{number}", b"x" * (10 << 20))

    def run(take_turn):
        machines.request(NAME, CHECK_REQUEST)
        checking = machines.applier.checksums.checking
        while checking.gi_frame is not None:
            take_turn(partial(next, checking, None))

    assert longest_iteration_ms(run) < ITERATION_MAX_MS


# -- Checksum reports ------------------------------------------------------------------


def report_checksum(machines, member_id, request_index, checksum_value=b"c" * 16):
    machines.applier.checksums.apply(
        index=0,
        member_id=member_id,
        body=encode_checksum_report(request_index, checksum_value),
        machines=(),
    )


def test_one_checksum_per_member_is_kept_for_the_latest_corruption_check():
    machines = machines_with_keys()
    machines.request(NAME, CHECK_REQUEST)
    sums = machines.applier.checksums
    first = machines.applier.applied_index
    assert sums.request_index == first
    report_checksum(machines, 1, first)
    report_checksum(machines, 2, first)
    report_checksum(machines, 2, first, b"d" * 16)
    report_checksum(machines, 3, first - 1)
    assert sums.by_member == {1: b"c" * 16, 2: b"d" * 16}
    machines.request(NAME, encode_checksum_report(first, b"e" * 16))
    assert sums.by_member[1] == b"e" * 16, "the entry identifies the reporter"
    machines.request(NAME, CHECK_REQUEST)
    report_checksum(machines, 1, first)
    assert sums.by_member == {}


def test_corruption_check_requests_from_before_a_restart_are_ignored():
    machines = machines_with_keys()
    sums = machines.applier.checksums
    sums.ignore_through = machines.applier.applied_index + 1
    machines.request(NAME, CHECK_REQUEST)
    assert (sums.request_index, sums.checking) == (0, None)
    machines.request(NAME, CHECK_REQUEST)
    assert sums.request_index == machines.applier.applied_index


@pytest.mark.parametrize(
    "body",
    [b"", b"\x02\x01", b"\x01\x03", b"\x02" + encode_checksum_report(1, b"c" * 16)[1:]],
)
def test_raft_entries_for_an_unknown_checksum_version_are_ignored(body):
    machines = machines_with_keys()
    machines.request(NAME, CHECK_REQUEST)
    sums = machines.applier.checksums
    sums.request_index = 1
    assert machines.request(NAME, body).value is None
    assert (sums.request_index, sums.by_member) == (1, {})


def test_restoring_a_snapshot_discards_the_corruption_check_in_progress():
    machines = machines_with_keys()
    machines.request(NAME, CHECK_REQUEST)
    sums = machines.applier.checksums
    sums.mismatch_seen = True
    run_to_completion(
        machines.applier.prepare_restore(list(machines_with_keys().applier.snapshot()))
    )()
    assert (sums.request_index, sums.checking, sums.mismatch_seen) == (0, None, False)


def test_state_checksum_and_its_raft_entry_encoding_match_known_reference_values():
    """Changing these values requires a new version of the checksum entries."""
    machines = Machines()
    machines.bootstrap(1)
    machines.set("/a/b", "c")
    assert request_checksum(machines).hex() == "a542b37f11f7d7a5ad1d9b922bf6efd4"
    assert CHECK_REQUEST.hex() == "0101"
    assert (
        encode_checksum_report(7, b"c" * 16).hex()
        == "0102" + "0" * 15 + "7" + "63" * 16
    )
