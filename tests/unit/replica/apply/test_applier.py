"""The applier: exactly-once apply, determinism, errors and snapshots."""

import subprocess
import sys

import pytest

from kvd.errors import InvariantViolated, RequestError, StorageError
from kvd.raft.messages import ConfigChange, ConfigChangeKind, Entry, EntryKind
from kvd.replica.apply.applier import Applier, EntryResult
from kvd.replica.apply.request import EntryRequest, RequestId, encode_request
from kvd.store.membership.codec import (
    encode_feature_level_request,
    encode_publish_request,
)
from kvd.store.membership.feature_level import NEWEST
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import RejectedChange
from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from kvd.store.v2.accounts import AuthRejection, PutRole, PutUser
from kvd.store.v2.auth import AuthResult
from kvd.store.v2.auth_codec import RemoveRole, SetAuthEnabled
from kvd.store.v2.commands import Command, Op, V2Identity, encode_command
from kvd.store.v2.events import Event
from kvd.store.v2.machine import V2
from kvd.store.v2.permissions import Permissions
from tests.support.watch_listener import Listener

from .conftest import GUEST, NOW, SECOND, Machines


def test_applying_an_entry_returns_the_state_machines_result_with_the_request_id(
    machines,
):
    outcome = machines.set("/k", "1")
    assert outcome.request == RequestId(1, 1)
    assert isinstance(outcome.value, Event)
    assert machines.applier.applied_index == 1


def machines_with(v3):
    machines = Machines(lambda others, cluster: Applier([*others, v3], cluster))
    machines.bootstrap()
    member_id = machines.record(0).member_id
    publish = encode_publish_request(member_id, "m", (), feature_level=NEWEST)
    machines.request("cluster", publish)
    machines.request("cluster", encode_feature_level_request(NEWEST))
    return machines


def test_applier_counts_the_deliveries_to_v3_watchers():
    v3 = V3()
    machines = machines_with(v3)
    for key in (b"a", b"a", b"b"):
        v3.watchers.watch(interval(key, b""), position=2, listener=Listener())
    machines.request("v3", pb.Request(put=pb.PutRequest(key=b"a")).SerializeToString())
    machines.applier.deliver_watch_events()
    assert machines.applier.watch_deliveries() == 2


def test_applier_reports_the_size_of_the_stores_and_their_compacted_history():
    v3 = V3()
    machines = machines_with(v3)
    applier = machines.applier
    machines.set("/a", "x" * 10_000)
    put = pb.Request(put=pb.PutRequest(key=b"a", value=bytes(10_000)))
    compact = pb.Request(compaction=pb.CompactionRequest(revision=3))
    for request in (put, put, compact):
        machines.request("v3", request.SerializeToString())
    assert applier.has_compacted_history()
    assert applier.snapshot_bytes() // 10_000 == 4, "including the v2 event"
    v3.collect_garbage(10)
    assert not applier.has_compacted_history()
    assert applier.snapshot_bytes() // 10_000 == 3


def test_noop_entry_only_advances_the_applied_index(machines):
    assert machines.deliver(Entry(1, 1, EntryKind.NOOP, b"")) == EntryResult(None, None)
    assert machines.applier.applied_index == 1
    assert machines.v2.index == 0


def test_request_to_unknown_state_machine_returns_an_error_with_its_id(machines):
    outcome = machines.request("v9", b"body")
    assert outcome.request == RequestId(1, 1)
    assert isinstance(outcome.value, RequestError)
    assert machines.applier.applied_index == 1


def test_undecodable_entry_returns_an_error_without_a_request_id(machines):
    for data in (b"", b"\x02" + bytes(40), bytes(25), b"\x01" + bytes(24) + b"\x05ab"):
        outcome = machines.deliver(
            Entry(machines.applier.applied_index + 1, 1, EntryKind.NORMAL, data)
        )
        assert outcome.request is None
        assert isinstance(outcome.value, RequestError)


def test_applier_raises_if_an_entry_is_passed_to_the_apply_method_for_another_kind(
    machines,
):
    change = ConfigChange(ConfigChangeKind.REMOVE, 1)
    with pytest.raises(InvariantViolated):
        machines.applier.apply(Entry(1, 1, EntryKind.CHANGE, b""))
    with pytest.raises(InvariantViolated):
        machines.applier.apply_config_change(Entry(1, 1, EntryKind.NORMAL, b""), change)
    assert machines.applier.applied_index == 0


def test_duplicate_state_machine_names_are_rejected():
    with pytest.raises(InvariantViolated):
        Applier([V2(), V2()], ClusterMachine())


def test_applier_accepts_the_membership_state_machine_in_its_list_of_state_machines():
    cluster = ClusterMachine()
    Applier([cluster, V2()], cluster)


def test_applier_returns_requests_to_expire_keys_once_their_ttl_has_elapsed(machines):
    machines.set("/k", "1", expiration_ns=NOW)
    assert machines.applier.due_requests(NOW - 1) == []
    ((name, body),) = machines.applier.due_requests(NOW)
    (event,) = machines.request(name, body).value
    assert event.action == "expire"


def test_exception_in_a_state_machine_does_not_advance_the_applied_index(machines):
    class Broken:
        name = "broken"

        def apply(self, *, index, time_ns, body):
            raise ZeroDivisionError

    machines.applier._machines["broken"] = Broken()
    with pytest.raises(ZeroDivisionError):
        machines.request("broken", b"")
    assert machines.applier.applied_index == 0


@pytest.mark.parametrize(("members", "index"), [(1, 3), (3, 7)])
def test_new_cluster_starts_at_the_same_v2_index_as_etcd(machines, members, index):
    """Each added member, each published member and the version add 1 to the index."""
    machines.bootstrap(members)
    assert machines.v2.index == index
    event = machines.set("/k", "1").value
    assert event.node.modified_index == index + 1
    stats = machines.v2.stats
    assert (stats.creates_success, stats.sets_success) == (members, members + 2)


def test_membership_changes_advance_the_v2_index_like_etcd_but_notify_no_watchers(
    machines,
):
    machines.bootstrap(3)
    seen = []
    machines.v2.watch("/", recursive=True, stream=True, since=0, callback=seen.append)
    first = machines.record(0).member_id

    def cost(change: ConfigChange) -> int:
        before = machines.v2.index
        machines.change(change)
        return machines.v2.index - before

    from kvd.store.membership.codec import encode_publish_request, encode_record

    def record(n, **fields):
        return encode_record(machines.record(n, **fields))

    added = machines.record(7)
    assert (
        cost(ConfigChange(ConfigChangeKind.ADD_VOTER, added.member_id, record(7))) == 1
    )
    assert (
        cost(ConfigChange(ConfigChangeKind.ADD_VOTER, added.member_id, record(7))) == 0
    )
    update = ConfigChange(ConfigChangeKind.UPDATE, first, record(0))
    assert cost(update) == 1
    assert cost(ConfigChange(ConfigChangeKind.REMOVE, first)) == 2
    assert cost(ConfigChange(ConfigChangeKind.REMOVE, first)) == 0
    before = machines.v2.index
    machines.request("cluster", encode_publish_request(added.member_id, "m7", ()))
    machines.request("cluster", encode_publish_request(first, "gone", ()))
    assert machines.v2.index == before + 1
    assert seen == []
    listing = machines.v2.get("/", recursive=True, sorted=False)
    assert list(listing.node.nodes) == []


# -- Each entry is applied exactly once ------------------------------------------------


def apply_is_atomic(make_machines, make) -> None:
    """Check that replay from any snapshot works, and rejects out-of-order entries."""
    reference = make_machines(make)
    reference.bootstrap()
    for step in range(6):
        reference.set("/k", f"{step}")
    log = reference.log
    for crash in range(len(log) + 1):
        before = make_machines(make)
        for entry, change in log[:crash]:
            before.deliver(entry, change)
        chunks = list(before.applier.snapshot())
        after = make_machines(make)
        run_to_completion(after.applier.prepare_restore(chunks))()
        assert after.applier.applied_index == crash
        for entry, change in log[:crash]:  # Duplicate entries are rejected.
            with pytest.raises(InvariantViolated):
                after.deliver(entry, change)
        for entry, change in log[crash + 1 :]:  # Entries after a gap are rejected.
            with pytest.raises(InvariantViolated):
                after.deliver(entry, change)
        for entry, change in log[crash:]:
            after.deliver(entry, change)
        assert after.digest() == reference.digest()


class ApplierWithoutIndexCheck(Applier):
    def _check_next_index(self, index):
        pass


class ForgetsAppliedIndex(Applier):
    def prepare_restore(self, chunks):
        replace = yield from super().prepare_restore(chunks)

        def forget():
            replace()
            self.applied_index = 0

        return forget


@pytest.mark.source_only("subclasses a compiled class")
def test_no_entry_is_applied_twice_or_skipped_after_a_crash(make_machines):
    apply_is_atomic(make_machines, Applier)
    for mutant in (ApplierWithoutIndexCheck, ForgetsAppliedIndex):
        with pytest.raises((AssertionError, InvariantViolated, pytest.fail.Exception)):
            apply_is_atomic(make_machines, mutant)


# -- Apply is deterministic ------------------------------------------------------------

REPLAY = """
import hashlib, sys
from tests.unit.replica.apply.conftest import Machines
from tests.unit.replica.apply.test_applier import apply_long_history
machines = Machines()
told = apply_long_history(machines)
snapshot = b"".join(machines.applier.snapshot())
print(hashlib.sha256(repr((machines.digest(), told)).encode()).hexdigest())
print(hashlib.sha256(snapshot).hexdigest())
"""


def apply_long_history(machines: Machines) -> list[object]:
    """
    Apply TTLs, in-order keys, deletions and failures, and return the watch events.
    """
    events: list[object] = []
    machines.bootstrap(3)
    machines.v2.watch("/", recursive=True, stream=True, since=0, callback=events.append)
    for step in range(3_000):
        name = f"/d{step % 7}/k{step * 7919 % 1_400}"
        instant = NOW + step % 50 * SECOND if step % 3 == 0 else None
        machines.set(name, f"{step}", expiration_ns=instant)
        if step % 10 == 0:
            post = Command(Op.CREATE_IN_ORDER, "/q", expiration_ns=instant)
            machines.request("v2", encode_command(post))
        if step % 100 == 99:
            apply_auth_changes(machines, step)
        if step % 250 == 249:
            sync = Command(Op.SYNC, "", expiration_ns=NOW + step // 80 * SECOND)
            machines.request("v2", encode_command(sync))
            delete = Command(Op.DELETE, f"/d{step % 5}", recursive=True)
            machines.request("v2", encode_command(delete))
    return events


def apply_auth_changes(machines: Machines, step: int) -> None:
    """Add and remove users and roles, and toggle authentication."""
    root = V2Identity("root", machines.auth.index)
    if step == 99:
        machines.apply_auth_change(PutUser("root", "hash"))
    machines.apply_auth_change(
        PutUser(f"u{step % 7}", f"{step}", roles=("b", "a")), by=root
    )
    patterns = Permissions((f"/d{step % 7}/*",), None)
    machines.apply_auth_change(PutRole(f"r{step % 5}", grant=patterns), by=root)
    machines.apply_auth_change(PutRole(f"r{step % 5}", patterns), by=root)
    machines.apply_auth_change(RemoveRole(f"r{step % 3}"), by=root)
    machines.apply_auth_change(SetAuthEnabled(step % 200 == 99), by=root)
    # With authentication enabled, the guest may write but an unknown user may not.
    by = V2Identity(("", "nobody")[step % 400 == 99], machines.auth.index - 1)
    machines.set("/d1/by", f"{step}", by=by)


def replay_is_deterministic(make_machines, make) -> None:
    reference = make_machines(make)
    apply_long_history(reference)
    log = reference.log
    for restart in (0, 17, 1_500, len(log)):
        again = make_machines(make)
        for entry, change in log[:restart]:
            again.deliver(entry, change)
        again = again.restarted()
        for entry, change in log[restart:]:
            again.deliver(entry, change)
        assert again.digest() == reference.digest()
        some = again.v2.index - 500
        for path in ("/", "/q", "/d3"):
            hits = [
                machines.v2.watch(
                    path, recursive=True, stream=False, since=some, callback=print
                ).event
                for machines in (again, reference)
            ]
            assert hits[0] == hits[1]


class NondeterministicApplier(Applier):
    """A planted bug that derives time from a counter which a restart resets."""

    count = 0

    def _apply_request(self, index, data):
        self.count += 1
        outcome = super()._apply_request(index, data)
        if self.count % 1_000 == 0:
            sync = Command(Op.SYNC, "", expiration_ns=NOW + self.count * SECOND // 100)
            body = encode_command(sync)
            self._machines["v2"].apply(index=index, time_ns=0, body=body)
        return outcome


@pytest.mark.source_only("plants a bug in a subclass of a compiled class")
@pytest.mark.slow
def test_replaying_the_same_raft_entries_produces_the_same_state(make_machines):
    replay_is_deterministic(make_machines, Applier)
    with pytest.raises(AssertionError):
        replay_is_deterministic(make_machines, NondeterministicApplier)


@pytest.mark.slow
def test_state_and_snapshot_do_not_depend_on_the_python_hash_seed(request):
    """Separate processes produce the same state and the same snapshot bytes."""
    root = request.config.rootpath
    printed = {
        subprocess.run(
            [sys.executable, "-c", REPLAY],
            cwd=root,
            env={"PYTHONHASHSEED": seed, "PYTHONPATH": str(root)},
            capture_output=True,
            check=True,
        ).stdout
        for seed in ("0", "1", "4242")
    }
    assert len(printed) == 1
    assert len(printed.pop().split()) == 2


# -- Snapshots -------------------------------------------------------------------------


def test_snapshot_restores_all_state_machines(machines):
    machines.bootstrap(3)
    machines.set("/k", "1")
    machines.change(ConfigChange(ConfigChangeKind.REMOVE, machines.record(0).member_id))
    again = machines.restarted()
    assert again.digest() == machines.digest()
    rejected = again.change(
        ConfigChange(ConfigChangeKind.REMOVE, machines.record(0).member_id)
    )
    assert isinstance(rejected.value, RejectedChange)


def test_snapshot_replaces_every_outdated_field_of_the_cluster_state(machines):
    def advance(step):
        removed = machines.record(step).member_id
        machines.change(ConfigChange(ConfigChangeKind.REMOVE, removed))
        machines.cluster.archive_claims = (f"claim {step}",)
        machines.cluster.ceiling_offset = 1000 * step

    machines.bootstrap(4)
    advance(1)
    lagging = machines.restarted()
    advance(2)
    run_to_completion(lagging.applier.prepare_restore(machines.applier.snapshot()))()
    assert list(lagging.cluster.snapshot().chunks) == list(
        machines.cluster.snapshot().chunks
    )


def test_state_checksum_ignores_writes_applied_while_it_is_being_computed(machines):
    machines.set("/k", "1")
    copy, captured = machines.restarted(), machines.applier.checksum()
    machines.set("/k", "2")
    expected = run_to_completion(copy.applier.checksum())
    assert run_to_completion(captured) == expected
    assert run_to_completion(machines.applier.checksum()) != expected


def test_snapshot_without_auth_section_restores_with_auth_disabled(machines):
    machines.set("/k", "1")
    before = Applier([machines.v2], machines.cluster)
    before.applied_index = 1
    again = Machines()
    again.apply_auth_change(PutUser("root", "hash"))
    again.apply_auth_change(SetAuthEnabled(True))
    run_to_completion(again.applier.prepare_restore(list(before.snapshot())))()
    assert again.digest() == machines.digest()
    assert again.auth.user("root") is None
    assert not again.auth.enabled


# -- authentication --


def test_auth_writes_advance_the_v2_index_like_etcd(machines):
    """
    etcd keeps users in its v2 store, where the first one also creates directories.
    """

    def cost(change, *, by=GUEST) -> int:
        before = machines.v2.index
        machines.apply_auth_change(change, by=by)
        return machines.v2.index - before

    assert cost(SetAuthEnabled(True)) == 0  # The root user does not exist yet.
    assert cost(PutUser("root", "hash")) == 5
    assert cost(PutUser("ann", "hash")) == 1
    assert cost(PutUser("ann", "hash", roles=("r",))) == 0
    assert cost(SetAuthEnabled(True)) == 2  # This also creates the guest role.
    assert cost(PutUser("bob", "hash")) == 0
    root = V2Identity("root", machines.auth.index)
    assert cost(SetAuthEnabled(False), by=root) == 1
    assert cost(SetAuthEnabled(True)) == 1
    stats = machines.v2.stats
    assert (stats.creates_success, stats.creates_fail) == (7, 1)
    assert (stats.updates_success, stats.sets_success) == (3, 0)


def test_failed_removal_of_an_auth_role_still_advances_the_v2_index_like_etcd(machines):
    rejected = machines.apply_auth_change(RemoveRole("r")).value
    assert rejected == AuthRejection(404, "auth: Role r doesn't exist.")
    assert machines.v2.index == 4
    assert machines.v2.stats.deletes_fail == 1
    assert (machines.auth.written, machines.auth.index) == (True, 0)


def test_write_that_follows_a_permission_revocation_in_the_raft_log_is_denied(
    make_machines,
):
    """A write that follows a revocation in the log is denied."""
    machines = make_machines()
    assert machines.apply_auth_change(PutUser("root", "hash")).value == AuthResult(
        machines.auth.user("root"), created=True
    )
    machines.apply_auth_change(PutRole("r", Permissions(("/*",), ("/a/*",))))
    machines.apply_auth_change(PutRole("guest", Permissions()))
    machines.apply_auth_change(PutUser("ann", "hash", roles=("r",)))
    machines.apply_auth_change(SetAuthEnabled(True))
    index = machines.auth.index
    ann, root = V2Identity("ann", index), V2Identity("root", index)

    def rejected(path: str, by: V2Identity | None) -> bool:
        value = machines.set(path, "1", by=by).value
        if isinstance(value, RequestError):
            assert (value.code, value.cause, value.index) == (
                110,
                "Insufficient credentials",
                0,
            )
            return True
        return False

    assert not rejected("/a/k", ann)
    # This write was admitted before authentication was enabled.
    assert rejected("/a/k", None)
    revoke = PutUser("ann", revoke=("r",))
    machines.apply_auth_change(revoke, by=root)
    # Another member admitted these writes before it applied the revocation.
    assert rejected("/a/k", ann)
    assert not rejected("/a/k", root)
    machines.apply_auth_change(PutUser("ann", grant=("r",)), by=root)
    assert not rejected("/a/k", ann)
    assert rejected("/b", ann)
    assert rejected("/a", ann)
    # A login with the old password is invalid, even though the user still exists.
    machines.apply_auth_change(PutUser("ann", "new"), by=root)
    assert rejected("/a/k", ann)
    assert not rejected("/a/k", V2Identity("ann", machines.auth.index))
    # Expiry needs no permissions. Only a currently valid root can disable
    # authentication.
    sync = encode_command(Command(Op.SYNC, "", expiration_ns=NOW))
    assert machines.request("v2", sync).value == ()
    rejection = AuthRejection(401, "Insufficient credentials")
    assert machines.apply_auth_change(SetAuthEnabled(False), by=ann).value == rejection
    assert machines.apply_auth_change(SetAuthEnabled(False)).value == rejection
    machines.apply_auth_change(PutUser("root", "new"), by=root)
    assert machines.apply_auth_change(SetAuthEnabled(False), by=root).value == rejection


@pytest.mark.parametrize(
    ("path", "slash", "pattern"),
    [("/", False, ""), ("/", True, "/"), ("/a", False, "/a"), ("/a", True, "/a/")],
)
def test_write_permission_is_checked_against_the_key_path_as_the_client_sent_it(
    machines, path, slash, pattern
):
    machines.apply_auth_change(PutUser("root", "hash"))
    machines.apply_auth_change(PutRole("guest", Permissions(None, (pattern,))))
    machines.apply_auth_change(SetAuthEnabled(True))

    def result_of_post(slash: bool) -> object:
        post = Command(Op.CREATE_IN_ORDER, path, by=GUEST, slash=slash)
        return machines.request("v2", encode_command(post)).value

    # The root directory's pattern is empty, and an empty pattern matches nothing.
    assert isinstance(result_of_post(slash), RequestError) is (pattern == "")
    assert isinstance(result_of_post(not slash), RequestError)


def test_snapshot_excludes_writes_made_after_its_capture(machines):
    machines.bootstrap()
    for n in range(3_000):
        machines.set(f"/k/{n}", "1")
    digest = machines.digest()
    chunks = machines.applier.snapshot()
    machines.set("/later", "1")
    kept = []
    for chunk in chunks:
        assert len(chunk) <= 64 << 10
        kept.append(chunk)
        machines.set("/k/1", f"{len(kept)}")
    again = Machines()
    run_to_completion(again.applier.prepare_restore(kept))()
    assert again.digest() == digest


def test_snapshot_restore_replaces_all_state_machines_atomically(machines):
    machines.bootstrap()
    machines.set("/k", "1")
    chunks = list(machines.applier.snapshot())
    again = Machines()
    again.bootstrap()
    digest = again.digest()
    data = b"".join(chunks)
    with pytest.raises(StorageError):
        run_to_completion(again.applier.prepare_restore([data[:-1]]))()
    restoring = again.applier.prepare_restore(chunks)
    for _ in restoring:
        assert again.digest() == digest
    assert again.digest() == digest  # The returned install function was never called.
    run_to_completion(again.applier.prepare_restore(chunks))()
    assert again.digest() == machines.digest()


@pytest.mark.source_only("subclasses a compiled class")
def test_snapshot_with_unknown_or_missing_sections_is_rejected(machines):
    class Other(V2):
        name = "v3"

    more = Applier([V2(), Other()], ClusterMachine())
    with pytest.raises(StorageError, match="unknown"):
        run_to_completion(machines.applier.prepare_restore(list(more.snapshot())))()
    with pytest.raises(StorageError, match="is missing section"):
        run_to_completion(
            more.prepare_restore(list(Applier([V2()], ClusterMachine()).snapshot()))
        )()


def test_request_envelope_has_the_documented_byte_layout():
    data = encode_request(EntryRequest("v2", RequestId(2, 3), 4, b"body"))
    assert (
        data.hex()
        == ("01000000000000000200000000000000030000000000000004027632") + b"body".hex()
    )
