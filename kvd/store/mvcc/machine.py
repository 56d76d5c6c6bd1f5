"""The state machine behind etcd's v3 API."""

from __future__ import annotations

from collections.abc import Callable, Generator, Hashable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from kvd.errors import StorageError, WatchersFailed
from kvd.store.membership.feature_level import LEASE_OWNERS, V3_USERS
from kvd.store.mvcc import checksums, rpc_errors, snapshot
from kvd.store.mvcc.accounts import Accounts, V3Identity
from kvd.store.mvcc.backend_items import Item, key_bucket_items
from kvd.store.mvcc.change_log import (
    ChangeMap,
)
from kvd.store.mvcc.importing import check_import, import_keys
from kvd.store.mvcc.intervals import Interval, interval
from kvd.store.mvcc.leases import LEASE_BYTES, Lease, LeaseOwner, lease_checksum
from kvd.store.mvcc.put_fast_path import TXN_ENTRY, FastPathPut, parse_put_entry
from kvd.store.mvcc.ranges import (
    RangeResult,
    estimate_range_size,
    evaluate_range,
    evaluate_small_range,
)
from kvd.store.mvcc.records import key_of, mod_revision_of
from kvd.store.mvcc.results import (
    ApplyResult,
    DeleteResult,
    OperationResult,
    PutResult,
    ReadView,
    TxnResult,
    WriteResult,
)
from kvd.store.mvcc.revision_pins import RevisionPin
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status
from kvd.store.mvcc.snapshot import SnapshotState
from kvd.store.mvcc.store import (
    FIRST_REVISION,
    GC_STEP_CHANGES,
    Store,
    WatcherRetention,
)
from kvd.store.mvcc.transaction import (
    STEP_KEYS,
    Transaction,
    fast_path_compare_succeeds,
)
from kvd.store.mvcc.watchers import (
    FAILED,
    MATCHES_MAX,
    NEVER,
    Callback,
    UnsyncedWatchers,
    Watcher,
    WatcherGroup,
)
from kvd.store.protobuf.messages import (
    ENTRY_TRAITS,
    AuthRoleDeleteRequest,
    CompactionRequest,
    DecodeError,
    DeleteRangeRequest,
    IssueTokenRequest,
    KeyValue,
    LeaseCheckpointRequest,
    LeaseGrantRequest,
    LeaseTimeToLiveRequest,
    Message,
    PutRequest,
    RangeRequest,
    Request,
    RequestOp,
    TxnRequest,
    field_tag,
)
from kvd.store.state_machine import (
    ChecksumSteps,
    EmulatedV2Write,
    IncrementalApply,
    RestoreSteps,
    SnapshotSection,
    run_to_completion,
)

NO_SPACE: Final = 1
CORRUPT: Final = 2
_EMPTY_DATABASE_BYTES: Final = 20 << 10  # The size of an empty etcd database file.

ALARMS_MAX: Final = 1000
"""
Maximum number of active alarms, since clients can raise them for any member ID.

All members must agree on this limit, so changing it needs a new feature level.
"""

_UNDECODABLE: Final = Rejection(Status.INTERNAL, "cannot decode the request")

# A transaction's compares and deletions may examine at most _TXN_COST_BASE keys, plus
# _TXN_COST_PER_KEY times the number of keys in the store. Without a limit, one
# transaction could block all later Raft entries for a long time. All members must
# reject the same transactions, so changing the limit needs a new feature level.
_TXN_COST_PER_KEY: Final = 8
_TXN_COST_BASE: Final = 100_000

UNDELIVERED_BYTES_MAX: Final = 128 << 20
"""
Maximum size of the compacted history that is briefly kept for slow watchers.

etcd buffers about as much for a single watcher.
"""

NEAR_REVISIONS: Final = 1000
"""
Watchers that are fewer than this many revisions behind catch up together.

The others are grouped by powers of four of that distance, so none waits for a group
that has more than four times as much history to read.
"""

_COMPARED_BYTES_PER_STEP: Final = 8 << 20

_LEVELS_BY_TAG: Final = {
    field_tag(Request, kind): traits.feature_level
    for kind, traits in ENTRY_TRAITS.items()
}


class V3:
    """
    The v3 state machine. Writes arrive through Raft; ranges and watches are local.

    ``apply`` takes an encoded ``kvdpb.Request``, and returns an
    :class:`~kvd.store.mvcc.results.ApplyResult` or a
    :class:`~kvd.store.mvcc.rpc_errors.Rejection`.

    :param undelivered_bytes_max: see :data:`UNDELIVERED_BYTES_MAX`.
    :param matches_max: see :data:`kvd.store.mvcc.watchers.MATCHES_MAX`.
    :ivar leases: the leases by ID.
    :ivar accounts: the users and roles.
    :ivar token_issued: an optional callback, called during apply with each new token,
        its user and the proposer's time.
    :ivar lease_expired: an optional callback, called with each expired lease's ID, the
        proposer's time, and the revision that deleted its keys (0 if it had none).
    :ivar leases_granted: the number of lease grants that this member has applied.
    :ivar leases_revoked: the number of lease revocations that this member has applied.
    :ivar needs_space: whether writes are waiting for compacted history to be freed. It
        is then no longer kept for slow readers and watchers.
    :ivar lease_changes: IDs of granted and revoked leases, collected for the leader's
        expiry timer. None disables the collection.
    """

    name = "v3"
    required = False
    since_feature_level = 2

    def __init__(
        self,
        *,
        undelivered_bytes_max: int = UNDELIVERED_BYTES_MAX,
        matches_max: int = MATCHES_MAX,
    ) -> None:
        self._undelivered_bytes_max = undelivered_bytes_max
        self.feature_level = 0  # The cluster's feature level.
        self._store = Store()
        self.needs_space = False
        self.leases: dict[int, Lease] = {}
        self.lease_changes: list[int] | None = None
        self.leases_granted = self.leases_revoked = 0
        # Counts of the operations executed since startup, for metrics. Snapshots do not
        # include them.
        self.puts = self.deletes = self.ranges = self.txns = 0
        # The sum of the checksums of all leases, for the corruption check.
        self._lease_sum = 0
        self._alarms: dict[tuple[int, int], None] = {}
        self.accounts = Accounts()
        self.token_issued: Callable[[str, V3Identity, int], object] | None = None
        self.lease_expired: Callable[[int, int, int], object] | None = None
        self._live = WatcherGroup(FIRST_REVISION + 1, matches_max=matches_max)
        self._delivery_callbacks: list[Callable[[], None]] = []
        self._matches_max = matches_max
        # The unsynced watchers by owner and by how far behind they are. An owner's
        # backlogs take turns in this order. Empty ones are removed.
        self._backlogs: dict[Hashable, dict[int, UnsyncedWatchers]] = {}
        # The oldest revision that a slow watcher has yet to accept. Garbage collection
        # keeps the history from that revision on. It is tracked separately for the
        # current and the previous interval between release_stalled_watcher_history()
        # calls.
        self._undelivered = self._undelivered_before = NEVER
        # Old MVCC stores that a snapshot restore or key import has replaced. Their
        # memory is freed a little at a time, to avoid a long pause.
        self._replaced_stores: list[Store] = []
        # The MVCC stores on which recent transactions ran, oldest first. A
        # transaction's range reads are evaluated only after its whole batch of Raft
        # entries has been applied. A key import later in that batch may replace the
        # store, so the old store is kept here until the batch is finished.
        self._stores_with_pending_ranges: list[Store] = []

    # -- Applying log entries ----------------------------------------------------------

    def required_feature_level(self, body: bytes) -> int:
        """Return the feature level that an encoded v3 request needs."""
        # A tag has one or two bytes. As in kvd 1.0, an unknown one needs level 4.
        return _LEVELS_BY_TAG.get(body[:1]) or _LEVELS_BY_TAG.get(body[:2], V3_USERS)

    def set_feature_level(self, feature_level: int) -> None:
        """
        Record the cluster's feature level.

        From level 5 on, each new lease records the user to whom it was granted.
        """
        self.feature_level = feature_level

    def apply(self, *, index: int, time_ns: int, body: bytes) -> object:
        if not (self.accounts.enabled or self._alarms):
            plain = parse_put_entry(body)
            if plain is not None and fast_path_compare_succeeds(
                plain.comparison, self._store
            ):
                return self._apply_fast_path_puts(
                    plain.puts, is_txn=body[0] == TXN_ENTRY
                )
        try:
            request = Request.FromString(body)
        except DecodeError:
            return _UNDECODABLE
        kind = request.WhichOneof("request")
        if kind is None:
            return _UNDECODABLE
        if self.accounts.enabled:
            rejection = self.check_entry_permission(request, getattr(request, kind))
            if rejection is not None:
                return rejection
        if self._alarms:
            rejection = self._check_alarms(kind, request)
            if rejection is not None:
                return rejection
        if kind == "put":
            return self._apply_put(request.put)
        if kind == "txn":
            cost = _txn_cost(self._store, request.txn)
            if cost > _txn_cost_limit(self._store):
                return rpc_errors.TOO_MANY_OPS
            return self._apply_now_or_in_steps(
                self._apply_txn(request.txn), cost, len(body)
            )
        if kind == "delete_range":
            deletion = request.delete_range
            keys = _count_keys(self._store, deletion.key, deletion.range_end)
            return self._apply_now_or_in_steps(self._apply_delete(deletion), keys)
        if kind == "compaction":
            return self._apply_compaction(request.compaction)
        if kind == "lease_grant":
            return self._grant_lease(request.lease_grant, request.requester.user)
        if kind == "lease_revoke":
            lease = self.leases.get(request.lease_revoke.ID)
            if lease is None:
                return rpc_errors.LEASE_NOT_FOUND
            revoking = self._revoke_lease(
                request.lease_revoke.ID,
                lease,
                time_ns,
                expired=request.requester.is_member,
            )
            return self._apply_now_or_in_steps(revoking, len(lease.keys))
        if kind == "lease_checkpoint":
            return self._checkpoint_leases(request.lease_checkpoint)
        if kind == "import_keys":
            return IncrementalApply(self._apply_import(request.import_keys.kvs[:]))
        if kind == "alarm":
            return self._apply_alarm(request)
        if kind == "issue_token":
            return self._issue_token(request.issue_token, index, time_ns)
        if kind == "role_delete":
            grants = self.accounts.roles.get(request.role_delete.role, {})
            items = len(self.accounts.users) + len(grants)
            return self._apply_now_or_in_steps(
                self._delete_role(request.role_delete), items
            )
        rejection = self.accounts.apply_change(kind, getattr(request, kind))
        return rejection or ApplyResult(self._store.revision)

    @staticmethod
    def _apply_now_or_in_steps(
        steps: Generator[None, None, object], keys: int, size: int = 0
    ) -> object:
        """
        Apply a cheap request immediately, or prepare a slow one to be applied in steps.

        :returns: the request's result, or an :class:`IncrementalApply` whose steps the
            caller runs between other reactor work.
        """
        if _can_apply_without_yielding(keys, size):
            return run_to_completion(steps)
        return IncrementalApply(steps)

    def _apply_put(self, put: PutRequest) -> ApplyResult | Rejection:
        transaction = Transaction(self._store, self.leases)
        rejection = transaction.check_put(put)
        if rejection is not None:
            return rejection
        before = transaction.put(put)
        self.puts += 1
        transaction.write_staged_changes()
        return ApplyResult(
            self._store.revision, PutResult(before if put.prev_kv else None)
        )

    def _apply_fast_path_puts(
        self, puts: list[FastPathPut], *, is_txn: bool
    ) -> ApplyResult | Rejection:
        """
        Apply a put or put-only transaction that was parsed without protobuf objects.

        This fast path must give the same result as :meth:`_apply_put` or
        :meth:`_apply_txn`.
        """
        for _, _, lease in puts:
            if lease and lease not in self.leases:
                return rpc_errors.LEASE_NOT_FOUND
        transaction = Transaction(self._store, self.leases)
        live = self._store.live
        for key, value, lease in puts:
            transaction.put_record(key, value, lease, live.get(key))
        transaction.write_staged_changes()
        self.puts += len(puts)
        self.txns += len(puts) > 1
        done = PutResult(None)
        results: list[OperationResult] = [done] * len(puts)
        return ApplyResult(
            self._store.revision, TxnResult(True, results, 0) if is_txn else done
        )

    def _apply_txn(self, txn: TxnRequest) -> Generator[None, None, object]:
        if self._store not in self._stores_with_pending_ranges:
            self._stores_with_pending_ranges.append(self._store)
        transaction = Transaction(self._store, self.leases)
        branch = yield from transaction.choose_branch(txn)
        rejection = transaction.check(branch)
        if rejection is not None:
            return rejection
        result = yield from transaction.run(branch)
        yield from transaction.commit()
        self._count_operations(transaction)
        return ApplyResult(self._store.revision, result)

    def _count_operations(self, transaction: Transaction) -> None:
        self.puts += transaction.puts
        self.deletes += transaction.deletes
        self.ranges += transaction.ranges
        self.txns += transaction.puts + transaction.deletes + transaction.ranges > 1

    def _apply_delete(
        self, request: DeleteRangeRequest
    ) -> Generator[None, None, object]:
        transaction = Transaction(self._store, self.leases)
        deleted: DeleteResult = yield from transaction.delete(request)
        yield from transaction.commit()
        self.deletes += 1
        return ApplyResult(self._store.revision, deleted)

    def _apply_compaction(self, request: CompactionRequest) -> ApplyResult | Rejection:
        store, revision = self._store, request.revision
        if revision > store.revision:
            return rpc_errors.FUTURE_REV
        compacted = store.compacted_revision
        if revision < 0 or (compacted and revision <= compacted):
            return rpc_errors.COMPACTED
        store.compacted_revision = revision
        return ApplyResult(store.revision)

    def _apply_import(self, kvs: list[KeyValue]) -> Generator[None, None, object]:
        rejection = check_import(kvs)
        if rejection is not None:
            return rejection
        if any(kv.lease and kv.lease not in self.leases for kv in kvs):
            return rpc_errors.LEASE_NOT_FOUND
        revision = max([self._store.revision + 1] + [kv.mod_revision for kv in kvs])
        yield from self._discard_history(revision, kvs)
        return ApplyResult(revision, WriteResult(has_changes=True))

    def bump_revision(self, revision: int) -> Generator[None, None, None]:
        """Advance to ``revision``, keeping the live keys and discarding all history."""
        return self._discard_history(revision, [])

    def keep_alarms_of(self, member_ids: set[int]) -> None:
        """Clear the alarms of all members but the given ones."""
        self._alarms = {
            (member_id, kind): None
            for member_id, kind in self._alarms
            if member_id in member_ids
        }

    def _discard_history(
        self, revision: int, kvs: list[KeyValue]
    ) -> Generator[None, None, None]:
        """
        Replace the store with one at ``revision`` that has no history.

        The new store holds the current keys and the imported ``kvs``.
        """
        old = self._store
        has_readers = old.is_pinned or old in self._stores_with_pending_ranges
        store = yield from import_keys(
            old, kvs, self.leases, revision=revision, has_readers=has_readers
        )
        self._replace_state(
            SnapshotState(
                store, self.leases, self._alarms, self.accounts, self._lease_sum
            )
        )

    def _grant_lease(
        self, request: LeaseGrantRequest, user: str
    ) -> ApplyResult | Rejection:
        if request.ID in self.leases:
            return rpc_errors.LEASE_EXIST
        # kvd 1.0 does not know lease owners. All members must apply a grant
        # identically, so record an owner only once the cluster's feature level supports
        # it.
        owner: LeaseOwner | None = None
        if self.feature_level >= LEASE_OWNERS:
            owner = self.accounts.lease_owner_for_user(user)
        lease = self.leases[request.ID] = Lease(request.TTL, owner=owner)
        self._lease_sum += lease_checksum(request.ID, lease)
        self.leases_granted += 1
        self._record_lease_change(request.ID)
        return ApplyResult(self._store.revision, request.TTL)

    def _revoke_lease(
        self, lease_id: int, lease: Lease, time_ns: int, *, expired: bool
    ) -> Generator[None, None, object]:
        transaction = Transaction(self._store, self.leases)
        before = self._store.revision
        yield from transaction.delete_lease_keys(lease)
        del self.leases[lease_id]
        self._lease_sum -= lease_checksum(lease_id, lease)
        self.leases_revoked += 1
        self._record_lease_change(lease_id)
        yield from transaction.commit()
        now = self._store.revision
        changed = now if now > before else 0
        if expired and self.lease_expired is not None:
            self.lease_expired(lease_id, time_ns, changed)
        return ApplyResult(now, WriteResult(has_changes=now > before))

    def _record_lease_change(self, lease_id: int) -> None:
        if self.lease_changes is not None:
            self.lease_changes.append(lease_id)

    def _checkpoint_leases(self, request: LeaseCheckpointRequest) -> ApplyResult:
        for checkpoint in request.checkpoints:
            lease = self.leases.get(checkpoint.ID)
            if lease is not None:
                lease.remaining = checkpoint.remaining_TTL
        return ApplyResult(self._store.revision)

    def _apply_alarm(self, request: Request) -> ApplyResult | Rejection:
        alarm = request.alarm
        key = alarm.memberID, alarm.alarm
        changed: list[tuple[int, int]] = []
        if alarm.action == alarm.ACTIVATE and alarm.alarm:
            if len(self._alarms) >= ALARMS_MAX and key not in self._alarms:
                return rpc_errors.TOO_MANY_REQUESTS
            self._alarms[key] = None
            changed = [key]
        elif alarm.action == alarm.DEACTIVATE and key in self._alarms:
            del self._alarms[key]
            changed = [key]
        return ApplyResult(self._store.revision, changed)

    # -- Authentication and permissions ------------------------------------------------

    def check_entry_permission(
        self, request: Request, operation: Message
    ) -> Rejection | None:
        """
        Return the permission error for a request in the Raft log, or None if allowed.

        Requests that a member makes itself, such as lease expirations, are always
        allowed.
        """
        by = request.requester
        if by.is_member:
            return None
        principal = V3Identity(by.user, by.revision) if by.user else None
        return self.check_permission(principal, operation)

    def check_permission(
        self, principal: V3Identity | None, request: Message
    ) -> Rejection | None:
        """
        Return the error that denies a user's request, or None if it is allowed.

        :param principal: the requesting user, or None if unauthenticated.
        """
        return self.accounts.check_permission(principal, request, self.leases)

    def check_lease_list_permission(
        self, principal: V3Identity
    ) -> Generator[None, None, None]:
        """
        Check that a user may read the keys of all leases, yielding between batches.

        :raises RequestRejected: if permission is denied.
        """
        for at, lease_id in enumerate(list(self.leases), 1):
            operation = LeaseTimeToLiveRequest(ID=lease_id, keys=True)
            rejection = self.check_permission(principal, operation)
            if rejection is not None:
                raise RequestRejected(rejection)
            if not at % STEP_KEYS:
                yield

    def _issue_token(
        self, request: IssueTokenRequest, index: int, time_ns: int
    ) -> ApplyResult | Rejection:
        if not self.accounts.enabled:
            return rpc_errors.AUTH_NOT_ENABLED
        token = f"{request.secret}.{index}"
        if self.token_issued is not None:
            principal = V3Identity(request.user, self.accounts.revision)
            self.token_issued(token, principal, time_ns)
        return ApplyResult(self._store.revision, token)

    def _delete_role(
        self, request: AuthRoleDeleteRequest
    ) -> Generator[None, None, object]:
        rejection = yield from self.accounts.delete_role(request)
        return rejection or ApplyResult(self._store.revision)

    def _check_alarms(self, kind: str, request: Request) -> Rejection | None:
        """Return the error for a request that an active alarm blocks, or None."""
        traits = ENTRY_TRAITS[kind]
        if not (traits.changes_store or traits.uses_quota):
            return None
        kinds = {alarm for _, alarm in self._alarms}
        if CORRUPT in kinds:
            return rpc_errors.CORRUPT
        if (
            NO_SPACE in kinds
            and traits.uses_quota
            and (kind != "txn" or any(iter_txn_puts(request.txn)))
        ):
            return rpc_errors.NO_SPACE
        return None

    # -- Unused parts of the StateMachine interface ------------------------------------

    def emulate_v2_writes(self, writes: Sequence[EmulatedV2Write]) -> None:
        """
        Do nothing. Only the v2 store records member and auth changes as key writes.
        """

    def due_requests(self, *, time_ns: int) -> Sequence[bytes]:
        """
        Return an empty sequence, because the v3 store never asks the leader to propose.

        The v2 store expires its keys through this method, but v3 leases have their own
        timer.
        """
        del time_ns
        return ()

    # -- Snapshots ---------------------------------------------------------------------

    def snapshot(self) -> SnapshotSection:
        state = SnapshotState(self._store, self.leases, self._alarms, self.accounts)
        chunks = snapshot.encode(state, self._protect_history_from_gc())
        return SnapshotSection(self.name, snapshot.VERSION, chunks)

    def _protect_history_from_gc(self) -> RevisionPin:
        return self._store.pin(self._store.log.first - 1)

    def compute_checksum(self) -> ChecksumSteps:
        header = b"%d %d %r" % (len(self.leases), self._lease_sum, self.alarms)
        accounts = self.accounts
        if not accounts.is_auth_unused:
            header += b" %d %d %d %d" % (
                accounts.enabled,
                accounts.revision,
                accounts.since,
                accounts.checksum,
            )
        return checksums.compute_checksum(
            self._store, header, self._protect_history_from_gc()
        )

    def prepare_restore(self, *, version: int, chunks: Iterable[bytes]) -> RestoreSteps:
        """
        Decode a snapshot section. Version 0 means that the snapshot predates v3.

        Watchers survive the restore. Each resumes after the last revision that it
        received, or is canceled if that revision was compacted.
        """
        if version == 0:
            return partial(
                self._replace_state, SnapshotState(Store(), {}, {}, Accounts())
            )
        if version != snapshot.VERSION:
            raise StorageError(
                f"the snapshot's v3 section has unknown version {version}"
            )
        state = yield from snapshot.decode_snapshot(chunks)
        return partial(self._replace_state, state)

    def _replace_state(self, state: SnapshotState) -> None:
        self._live.copy_unprocessed_changes()
        for group in self._catch_up_groups():
            group.copy_unprocessed_changes()
        observer = self._store.observer
        self._replaced_stores.append(self._store)
        self._store = state.store
        self.leases = state.leases
        self._lease_sum = state.lease_sum
        self._alarms = state.alarms
        self.accounts = state.accounts
        if observer is not None:
            state.store.observer = observer
            observer(state.store)

    def changes_at(self, revision: int) -> ChangeMap:
        """
        Return a copy of the key changes that a revision made.

        The result is empty if the revision is 0 or has been compacted.
        """
        found = ChangeMap()
        # Also search the MVCC stores that were recently replaced. A key import later in
        # the same batch of Raft entries may have replaced the store that has this
        # revision.
        for store in [self._store, *reversed(self._replaced_stores)]:
            if store.log.first <= revision < store.log.end:
                changes = store.log.at(revision)
                if not isinstance(changes, bytes):
                    return changes.copy()
                found[key_of(changes)] = changes
                break
        return found

    def observe_changes(self, observer: Callable[[Store], object]) -> None:
        """
        Pass the store to a callback after each new revision, and when it is replaced.

        The simulator uses this to check revisions that no watcher has received yet.
        """
        self._store.observer = observer

    # -- Local reads -------------------------------------------------------------------

    @property
    def revision(self) -> int:
        """The revision of the newest change."""
        return self._store.revision

    @property
    def compacted_revision(self) -> int:
        """The oldest readable revision, or 0 if the store was never compacted."""
        return self._store.compacted_revision

    @property
    def oldest_watchable_revision(self) -> int:
        """
        The oldest revision at which a watch can start, or 0 if there is no limit.

        This is the compacted revision, or the one after it if the store was restored
        without that revision's changes.
        """
        compacted = self._store.compacted_revision
        # Revision 1 is the empty store, so compacting to it discards no events.
        if compacted <= FIRST_REVISION:
            return 0
        return max(compacted, self._store.log.first)

    @property
    def size(self) -> int:
        """Approximate size in bytes of the keys, their history and the leases."""
        return self._store.size + self.lease_size

    @property
    def database_size(self) -> int:
        """
        The size in bytes to report to clients as the size of etcd's database file.

        The store has no fragmentation, so this is also the size in use. It is never 0,
        because monitoring tools divide by it.
        """
        return max(self.size, _EMPTY_DATABASE_BYTES)

    @property
    def lease_size(self) -> int:
        """The part of :attr:`size` that is used by leases."""
        return len(self.leases) * LEASE_BYTES

    @property
    def live_size(self) -> int:
        """The part of :attr:`size` that would remain after a full compaction."""
        return self._store.live_size + self.lease_size

    @property
    def readable_size(self) -> int:
        """The part of :attr:`size` that remains once compacted history is freed."""
        store = self._store
        return self.live_size + store.log.history_bytes_after(store.compacted_revision)

    def oldest_revision_within(self, history_bytes: int) -> int:
        """
        Return the lowest revision to compact to that keeps at most this much history.

        :param history_bytes: from 0 to less than the size of the uncompacted history.
        """
        return self._store.log.oldest_revision_within(history_bytes)

    @property
    def alarms(self) -> list[tuple[int, int]]:
        """The active alarms as sorted (member ID, alarm type) pairs."""
        return sorted(self._alarms)

    def check_revision(self, revision: int) -> None:
        """
        Check that a revision is readable. Zero or less means the current revision.

        :raises RequestRejected: if the revision is compacted or in the future.
        """
        rejection = self._store.check_revision_readable(revision)
        if rejection is not None:
            raise RequestRejected(rejection)

    def count(self, key_range: Interval) -> int:
        """Count the live keys in an interval."""
        return self._store.live.count(*key_range)

    def scan(self, key_range: Interval, limit: int) -> tuple[list[bytes], list[bytes]]:
        """Return the first ``limit`` live keys in an interval, and their records."""
        return self._store.live.range_items(*key_range, limit)

    def estimate_range_size(self, request: RangeRequest) -> int:
        """
        Estimate the memory that a range request needs, as a multiple of ``ITEM_BYTES``.
        """
        return estimate_range_size(self._store, request)

    def evaluate_small_range(self, request: RangeRequest) -> RangeResult | None:
        """
        Evaluate a small, unsorted range request at the current revision immediately.

        :returns: None if the request needs the incremental :meth:`evaluate_range`
            instead.
        """
        # Count the Range RPC in the metrics here, because every Range RPC calls this
        # method first.
        self.ranges += 1
        return evaluate_small_range(self._store, request)

    def evaluate_range(
        self, request: RangeRequest, view: ReadView | None = None
    ) -> Generator[None, None, RangeResult]:
        """
        Evaluate a range request on a consistent view, in steps of about 1 ms.

        :param view: the state inside a transaction, or None for the request's revision.
        :raises RequestRejected: see :meth:`check_revision`.
        """
        if view is None:
            self.check_revision(request.revision)
            revision = request.revision
            view = ReadView(revision if revision > 0 else self._store.revision)
        store = self._store_holding_revision(view.revision)
        return evaluate_range(store, request, view, store.pin(view.revision))

    def _store_holding_revision(self, revision: int) -> Store:
        """
        Return the MVCC store from which to read a revision.

        This is normally the current store, but may be an old one that a key import has
        just replaced.
        """
        if revision >= self._store.log.first - 1:
            return self._store
        stores = [
            it for it in self._stores_with_pending_ranges if revision <= it.revision
        ]
        return stores[0] if stores else self._store

    def txn_cost(self, txn: TxnRequest) -> int:
        """
        Return a transaction's cost: its operations plus the keys that they examine.
        """
        return _txn_cost(self._store, txn)

    def evaluate_read_only_txn(
        self, txn: TxnRequest
    ) -> Generator[None, None, ApplyResult]:
        """
        Incrementally evaluate a read-only transaction at the current revision.

        The result lists the range requests of the selected branch, which the caller
        must still evaluate.

        :raises RequestRejected: the transaction examines too many keys, or reads a
            revision that is not available.
        """
        while True:
            store = self._store
            if _txn_cost(store, txn) > _txn_cost_limit(store):
                raise RequestRejected(rpc_errors.TOO_MANY_OPS)
            revision, pin = store.revision, store.pin(store.revision)
            transaction = Transaction(store, self.leases)
            branch = yield from transaction.choose_branch(txn)
            result = yield from transaction.run(branch)
            del pin
            # Start over if a snapshot or key import replaced the store in the meantime.
            if store is self._store:
                break
        rejection = transaction.check(branch)
        if rejection is not None:
            raise RequestRejected(rejection)
        self._count_operations(transaction)
        return ApplyResult(revision, result)

    def hash_kv(self, revision: int) -> Generator[None, None, tuple[int, int]]:
        """
        Compute etcd's HashKV incrementally, at a revision (0 for the current one).

        :returns: the checksum and the compacted revision.
        :raises RequestRejected: see :meth:`check_revision`.
        """
        self.check_revision(revision)
        pin = self._protect_history_from_gc()
        return checksums.hash_kv(self._store, revision or self._store.revision, pin)

    def export_key_bucket(self) -> Callable[[], Iterator[list[Item]]]:
        """
        Capture the current history for export in etcd's database format.

        Compaction frees none of that history while the result is referenced.

        :returns: a function that iterates over the entries of etcd's ``key`` bucket.
            See :func:`kvd.store.mvcc.backend_items.key_bucket_items`.
        """
        store = self._store
        compacted = store.compacted_revision
        return partial(
            key_bucket_items,
            store,
            store.revision,
            self._protect_history_from_gc(),
            compacted=compacted,
            live_at=compacted,
            with_last_tombstones=True,
        )

    # -- Watchers ----------------------------------------------------------------------

    def publish(self, is_paused: bool = False) -> bool:
        """
        Deliver one batch of new changes to the synced watchers.

        :param is_paused: True to deliver nothing now, so that a later call can send
            more events per response.
        :returns: True if more changes are ready to be delivered.
        :raises WatchersFailed: see :meth:`_deliver_to_watchers`.
        """
        self._stores_with_pending_ranges.clear()
        if is_paused:
            return False
        is_publishing = False
        if self._has_undelivered_changes():
            is_publishing = self._deliver_to_watchers(self._live)
            self.collect_garbage(GC_STEP_CHANGES)
        while self._delivery_callbacks and not is_publishing:
            self._delivery_callbacks.pop()()
        return is_publishing

    def _has_undelivered_changes(self) -> bool:
        live = self._live
        return live.position <= self._store.revision or live.has_pending_changes

    def call_when_delivered(self, callback: Callable[[], None]) -> None:
        """
        Call a function once the synced watchers have received every applied change.

        Under steady writes, a timer would never observe that state, because the next
        entry is applied in the same reactor iteration.

        :param callback: may be called immediately. It must not raise.
        """
        if self._has_undelivered_changes():
            self._delivery_callbacks.append(callback)
        else:
            callback()

    def watch(
        self,
        key_range: Interval,
        *,
        position: int,
        callback: Callback,
        owner: Hashable = None,
    ) -> Watcher:
        """
        Register a watcher for a key interval.

        :param position: the start revision, at least :attr:`oldest_watchable_revision`.
        :param callback: see :data:`kvd.store.mvcc.watchers.Callback`.
        :param owner: see :class:`~kvd.store.mvcc.watchers.Watcher`.
        """
        # Revision 1 is the empty store, so the first event is at revision 2.
        position = max(position, FIRST_REVISION + 1)
        watcher = Watcher(key_range, position=position, callback=callback, owner=owner)
        self.resume(watcher)
        return watcher

    def resume(self, watcher: Watcher) -> None:
        """Resume delivery to a paused watcher, from its current position."""
        if watcher.position > self._store.revision and self._live.can_add_watcher(
            watcher
        ):
            self._live.add(watcher)
        else:
            self._undelivered = min(self._undelivered, watcher.position)
            distance = max(self._store.revision - watcher.position, 0) // NEAR_REVISIONS
            level = (distance.bit_length() + 1) // 2
            backlogs = self._backlogs.setdefault(watcher.owner, {})
            if level not in backlogs:
                backlogs[level] = UnsyncedWatchers(matches_max=self._matches_max)
            backlogs[level].waiting[watcher] = None

    def cancel(self, watcher: Watcher) -> None:
        """Cancel a watcher, so that it receives no further changes."""
        watcher.callback = None
        if not self._live.remove(watcher):
            for backlog in self._backlogs.get(watcher.owner, {}).values():
                backlog.remove(watcher)

    @property
    def synced_watcher_count(self) -> int:
        """Number of watchers that receive changes as they are applied."""
        return self._live.watcher_count

    def is_synced(self, watcher: Watcher) -> bool:
        """True if a watcher has received every applied change."""
        return not self._has_undelivered_changes() and self._live.has(watcher)

    def is_catching_up(self, owner: Hashable) -> bool:
        """True if :meth:`notify_unsynced` has work to do for an owner's watchers."""
        return owner in self._backlogs

    def notify_unsynced(self, owner: Hashable = None) -> bool:
        """
        Deliver one batch of past changes to an owner's watchers that are behind.

        :returns: True if any of them are still behind, not counting paused ones.
        :raises WatchersFailed: see :meth:`_deliver_to_watchers`.
        """
        backlogs = self._backlogs.get(owner)
        if backlogs is None:
            return False
        level = next(iter(backlogs))
        backlog = backlogs[level] = backlogs.pop(level)
        if not backlog.is_empty:
            self._catch_up_watchers(backlog)
        if backlog.is_empty:
            del backlogs[level]
        if not backlogs:
            del self._backlogs[owner]
        return bool(backlogs)

    def _catch_up_groups(self) -> list[WatcherGroup]:
        return [
            backlog.group
            for backlogs in self._backlogs.values()
            for backlog in backlogs.values()
            if backlog.group is not None
        ]

    def _catch_up_watchers(self, backlog: UnsyncedWatchers) -> None:
        unsynced, live = backlog.catch_up_group(), self._live
        if self.needs_space:
            unsynced.cancel_compacted_watchers(self._store.compacted_revision)
        self._deliver_to_watchers(unsynced)
        if (
            unsynced.position >= live.position
            and not unsynced.has_pending_changes
            and not live.has_pending_changes
        ):
            for watcher in unsynced.all():
                watcher.position = max(watcher.position, unsynced.position)
                live.add(watcher)
            backlog.group = None

    def _deliver_to_watchers(self, group: WatcherGroup) -> bool:
        """
        Deliver one batch of changes to a group of watchers; return True if more remain.

        :raises WatchersFailed: if a bug raised an exception. The group's watchers are
            then canceled, and the store and all other watchers are unaffected.
        """
        try:
            group.cancel_compacted_watchers(self._store.log.first)
            has_more = group.deliver_next_batch(self._store)
        except Exception as error:
            for watcher in group.reset_after_failure():
                callback = watcher.callback
                # An earlier watcher's callback may have canceled this watcher.
                if callback is not None:
                    callback([], FAILED)
            raise WatchersFailed from error
        self._undelivered = min(self._undelivered, group.first_undelivered)
        group.first_undelivered = NEVER
        return has_more

    def previous_record(self, change: bytes) -> bytes | None:
        """
        Return a key's record before a change, or None if it is absent or compacted.
        """
        revision = mod_revision_of(change)
        if revision < self._store.log.first:
            return None
        found = self._store.record_at(key_of(change), revision - 1)
        # Compaction may already have freed the key's previous version. The lookup then
        # finds nothing that is older than the change.
        return None if found is None or mod_revision_of(found) >= revision else found

    def pin_prev_kv_records(self, change: bytes) -> RevisionPin:
        """
        Keep the previous values (``prev_kv``) of this and all later changes readable.

        Compaction does not free them until the returned pin object is dropped.
        """
        return self._store.pin(mod_revision_of(change) - 1)

    # -- Garbage collection ------------------------------------------------------------

    @property
    def has_garbage(self) -> bool:
        """True if :meth:`collect_garbage` has memory to free."""
        return any(
            not store.is_pinned for store in self._replaced_stores
        ) or self._store.has_garbage(self._watcher_retention())

    def is_freed_up_to(self, revision: int) -> bool:
        """True once the history that a compaction to ``revision`` discards is freed."""
        return self._store.is_freed_up_to(revision)

    def _watcher_retention(self) -> WatcherRetention:
        first_unsent = self._live.first_unsent_revision
        for group in self._catch_up_groups():
            first_unsent = min(first_unsent, group.first_unsent_revision)
        first_undelivered = min(self._undelivered, self._undelivered_before)
        bytes_max = 0 if self.needs_space else self._undelivered_bytes_max
        return WatcherRetention(first_unsent, first_undelivered, bytes_max)

    def release_stalled_watcher_history(self) -> None:
        """
        Stop retaining compacted history for watchers whose clients are not reading.

        Call this about twice a minute. It affects the watchers that have not accepted
        any events since the previous call. Such a watcher is canceled if the history
        that it needs is then freed.
        """
        self._undelivered_before, self._undelivered = self._undelivered, NEVER

    def collect_garbage(self, limit: int) -> None:
        """Free the memory of about ``limit`` compacted changes."""
        for store in self._replaced_stores:
            # A read that began before the store was replaced may still be using it.
            if not store.is_pinned:
                if not store.free_one_batch():
                    self._replaced_stores.remove(store)
                return
        self._store.collect_garbage(limit, self._watcher_retention())


def txn_operations(txn: TxnRequest) -> list[RequestOp]:
    """Return the operations in both branches of a transaction, without recursing."""
    # Slice instead of iterating: iteration over a protobuf list ends by raising
    # IndexError, which is slow.
    return txn.success[:] + txn.failure[:]


def iter_txn_puts(txn: TxnRequest) -> Iterator[PutRequest]:
    """Yield the puts in all branches of a transaction, including nested ones."""
    for operation in txn_operations(txn):
        kind = operation.WhichOneof("request")
        if kind == "request_put":
            yield operation.request_put
        elif kind == "request_txn":
            yield from iter_txn_puts(operation.request_txn)


def _can_apply_without_yielding(keys: int, size: int) -> bool:
    """
    True if a request is cheap enough to apply without yielding to the reactor.

    :param keys: the number of keys that the request examines.
    :param size: the maximum number of bytes that it compares for each of those keys.
    """
    return keys <= STEP_KEYS and keys * size <= _COMPARED_BYTES_PER_STEP


def _txn_cost_limit(store: Store) -> int:
    """Return the limit on a transaction's cost: its operations plus examined keys."""
    return _TXN_COST_BASE + _TXN_COST_PER_KEY * len(store.live)


def _txn_cost(store: Store, txn: TxnRequest) -> int:
    """Return a transaction's cost: its operations plus the keys that they examine."""
    cost = 0
    for compare in txn.compare[:]:
        cost += 1
        if compare.range_end:
            cost += _count_keys(store, compare.key, compare.range_end)
    for operation in txn_operations(txn):
        cost += 1
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            cost += _txn_cost(store, operation.request_txn)
        elif kind == "request_delete_range":
            deletion = operation.request_delete_range
            cost += _count_keys(store, deletion.key, deletion.range_end)
    return cost


def _count_keys(store: Store, key: bytes, range_end: bytes) -> int:
    if not range_end:
        return 1
    start, end = interval(key, range_end)
    return store.live.count(start, end)
