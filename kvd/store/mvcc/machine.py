"""The state machine of etcd's v3 store."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

from kvd.errors import StorageError, WatchersFailed
from kvd.store.mvcc import checksums, rpc_errors, snapshot
from kvd.store.mvcc.accounts import Accounts, Principal
from kvd.store.mvcc.backend_items import Item, stored_items
from kvd.store.mvcc.change_log import (
    OBSERVED_CHANGES_MAX,
    ChangeMap,
    RevisionSummary,
    iter_keyed_changes,
)
from kvd.store.mvcc.importing import check_import, import_keys
from kvd.store.mvcc.intervals import Interval, interval
from kvd.store.mvcc.leases import LEASE_BYTES, Lease, Owner, lease_checksum
from kvd.store.mvcc.messages import (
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
)
from kvd.store.mvcc.put_fast_path import PlainPut, parse_put_entry
from kvd.store.mvcc.ranges import (
    RangeResult,
    estimate_range_size,
    evaluate_range,
    evaluate_short_range,
)
from kvd.store.mvcc.records import key_of, mod_revision_of
from kvd.store.mvcc.results import (
    ApplyResult,
    DeleteResult,
    OperationResult,
    PutResult,
    ReadView,
    TxnResult,
)
from kvd.store.mvcc.revision_pins import RevisionPin
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status
from kvd.store.mvcc.snapshot import SnapshotState
from kvd.store.mvcc.store import FIRST_REVISION, GC_STEP_CHANGES, Store, WatcherBacklog
from kvd.store.mvcc.transaction import STEP_KEYS, Transaction, comparison_holds
from kvd.store.mvcc.watchers import (
    FAILED,
    MATCHES_MAX,
    NEVER,
    Backlog,
    Callback,
    Watcher,
    WatcherGroup,
)
from kvd.store.state_machine import (
    ChecksumSteps,
    IncrementalApply,
    InternalWrite,
    MissedChanges,
    RestoreSteps,
    Section,
    run_to_completion,
)

NO_SPACE: Final = 1
CORRUPT: Final = 2
ALARMS_MAX: Final = 1000
"""
Maximum number of alarms: a client may raise them for members that do not exist. Members must
agree on it: a change needs another feature level.
"""

_UNREADABLE: Final = Rejection(Status.INTERNAL, "cannot decode the request")

# All comparisons and deletions of a transaction may look at _WEIGHT_FREE keys and, beyond
# that, _WALKS_MAX times at each key of the store: nothing else is applied meanwhile. Members
# must agree on these numbers: a change of them needs another feature level.
_WALKS_MAX: Final = 8
_WEIGHT_FREE: Final = 100_000

UNDELIVERED_BYTES_MAX: Final = 128 << 20
"""
Maximum size of the history that a compaction leaves, for a while, to watchers whose clients
read more slowly than others write; etcd keeps as much for one of them.
"""

NEAR_REVISIONS: Final = 1000
"""Lag beyond which watchers catch up in a group of their own, so that others do not wait."""

_COMPARED_BYTES_PER_STEP: Final = 8 << 20  # bytes

_LEASE_OWNERS_LEVEL: Final = 5
_USERS_LEVEL: Final = 4  # the feature level from which on there are users and roles
# The first byte of an alarm request, field 8; the fields of requests about users are higher.
_LAST_BEFORE_USERS: Final = b"\x42"
_IMPORT_LEVEL: Final = 5
_IMPORT: Final = b"\xaa\x01"  # the tag of an import, field 21
_TXN: Final = 0x1A  # the first byte of a transaction, field 3

# Requests that an alarm for damaged data refuses.
_BLOCKED_BY_CORRUPT_ALARM: Final = frozenset(
    (
        "put",
        "delete_range",
        "txn",
        "compaction",
        "lease_grant",
        "lease_revoke",
        "import_keys",
    )
)

# Requests that an alarm for want of space refuses; a transaction only if it puts.
_BLOCKED_BY_NO_SPACE_ALARM: Final = frozenset(
    ("put", "txn", "lease_grant", "import_keys")
)


class V3:
    """
    The v3 machine: writes come through the log, ranges and watches are local.

    The body of a request is a ``kvdpb.Request``. ``apply`` answers a
    :class:`~kvd.store.mvcc.results.ApplyResult` or a
    :class:`~kvd.store.mvcc.rpc_errors.Rejection`.

    :param undelivered_bytes_max: see :data:`UNDELIVERED_BYTES_MAX`.
    :param matches_max: see :data:`kvd.store.mvcc.watchers.MATCHES_MAX`.
    :ivar leases: the leases by id.
    :ivar accounts: the users and roles.
    :ivar token_issued: called with each new token, its user, and the proposer's time, while
        requests are applied; None if this member keeps no tokens.
    :ivar lease_expired: called with each lease that a leader has ended, the proposer's time, and
        the revision that deleted its keys, 0 if it had none; None if nobody notes it.
    :ivar leases_granted, leases_revoked: number of such requests that this member has applied.
    :ivar lease_changes: ids of leases that were granted or have ended, for the part of the
        leader that counts their time; None if it has not asked for them.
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
        self._feature_level = 0  # of the cluster
        self._store = Store()
        self.leases: dict[int, Lease] = {}
        self.lease_changes: list[int] | None = None
        self.leases_granted = self.leases_revoked = 0
        self._lease_sum = 0  # a checksum of ids and times to live
        self._alarms: dict[tuple[int, int], None] = {}
        self.accounts = Accounts()
        self.token_issued: Callable[[str, Principal, int], object] | None = None
        self.lease_expired: Callable[[int, int, int], object] | None = None
        self._live = WatcherGroup(FIRST_REVISION + 1, matches_max=matches_max)
        # Watchers that are some revisions behind, and those that are far behind.
        self._near = Backlog(matches_max=matches_max)
        self._far = Backlog(matches_max=matches_max)
        self._backlogs = [self._near, self._far]  # the next to be told first
        # The first revision that a watcher did not take, or waits for: since the last call of
        # release_undelivered, and between that one and the call before.
        self._undelivered = self._undelivered_before = NEVER
        self._replaced: list[Store] = []  # old stores, whose memory is freed bit by bit
        # Stores on which transactions ran since the last publish, oldest first. Their
        # ranges are evaluated after the batch, when an import may have replaced them.
        self._stores_with_pending_ranges: list[Store] = []

    # -- the log --

    def needs_feature_level(self, body: bytes) -> int:
        """See ``Growing``: users and roles came later."""
        if body.startswith(_IMPORT):
            return _IMPORT_LEVEL
        is_older = body[:1] <= _LAST_BEFORE_USERS
        return self.since_feature_level if is_older else _USERS_LEVEL

    def set_feature_level(self, feature_level: int) -> None:
        """See ``Growing``: without users a snapshot is as it was before there were any."""
        self._feature_level = feature_level

    def apply(self, *, index: int, time_ns: int, body: bytes) -> object:
        self._store.time_ns = (
            time_ns  # for observe_changes; leases have their own clock
        )
        if not (self.accounts.enabled or self._alarms):
            plain = parse_put_entry(body)
            if plain is not None and comparison_holds(plain.comparison, self._store):
                return self._apply_plain_puts(plain.puts, is_txn=body[0] == _TXN)
        try:
            request = Request.FromString(body)
        except DecodeError:
            return _UNREADABLE
        kind = request.WhichOneof("request")
        if kind is None:
            return _UNREADABLE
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
            weight = _txn_cost(self._store, request.txn)
            if weight > _WEIGHT_FREE + _WALKS_MAX * len(self._store.live):
                return rpc_errors.TOO_MANY_OPS
            return self._run_or_defer(self._apply_txn(request.txn), weight, len(body))
        if kind == "delete_range":
            deletion = request.delete_range
            keys = _count_keys(self._store, deletion.key, deletion.range_end)
            return self._run_or_defer(self._apply_delete(deletion), keys)
        if kind == "compaction":
            return self._apply_compaction(request.compaction)
        if kind == "lease_grant":
            return self._grant_lease(request.lease_grant, request.requester.user)
        if kind == "lease_revoke":
            lease = self.leases.get(request.lease_revoke.ID)
            if lease is None:
                return rpc_errors.LEASE_NOT_FOUND
            revoking = self._revoke_lease(
                request.lease_revoke.ID, lease, expired=request.requester.is_member
            )
            return self._run_or_defer(revoking, len(lease.keys))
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
            return self._run_or_defer(self._delete_role(request.role_delete), items)
        rejection = self.accounts.change(kind, getattr(request, kind))
        return rejection or ApplyResult(self._store.revision)

    @staticmethod
    def _run_or_defer(
        steps: Generator[None, None, object], keys: int, size: int = 0
    ) -> object:
        """Carry out a request at once, unless it takes long; see :func:`_is_short`."""
        return (
            run_to_completion(steps)
            if _is_short(keys, size)
            else IncrementalApply(steps)
        )

    def _apply_put(self, put: PutRequest) -> ApplyResult | Rejection:
        transaction = Transaction(self._store, self.leases)
        rejection = transaction.check_put(put)
        if rejection is not None:
            return rejection
        before = transaction.put(put)
        transaction.make_changes()
        return ApplyResult(
            self._store.revision, PutResult(before if put.prev_kv else None)
        )

    def _apply_plain_puts(
        self, puts: list[PlainPut], *, is_txn: bool
    ) -> ApplyResult | Rejection:
        """Carry out a request as :meth:`_apply_put` or :meth:`_apply_txn` would, if it has only such puts."""
        for _, _, lease in puts:
            if lease and lease not in self.leases:
                return rpc_errors.LEASE_NOT_FOUND
        transaction = Transaction(self._store, self.leases)
        live = self._store.live
        for key, value, lease in puts:
            transaction.put_record(key, value, lease, live.get(key))
        transaction.make_changes()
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
        return ApplyResult(self._store.revision, result)

    def _apply_delete(
        self, request: DeleteRangeRequest
    ) -> Generator[None, None, object]:
        transaction = Transaction(self._store, self.leases)
        deleted: DeleteResult = yield from transaction.delete(request)
        yield from transaction.commit()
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
        return ApplyResult(revision)

    def bump_revision(self, revision: int) -> Generator[None, None, None]:
        """See ``Revisioned``."""
        return self._discard_history(revision, [])

    def _discard_history(
        self, revision: int, kvs: list[KeyValue]
    ) -> Generator[None, None, None]:
        """Continue at ``revision`` with only the live keys and ``kvs``."""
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
        # Members of release 1.0 know no owners, and must reach the same decisions.
        owner: Owner | None = None
        if self._feature_level >= _LEASE_OWNERS_LEVEL:
            owner = self.accounts.lease_owner(user)
        lease = self.leases[request.ID] = Lease(request.TTL, owner=owner)
        self._lease_sum += lease_checksum(request.ID, lease)
        self.leases_granted += 1
        self._record_lease_change(request.ID)
        return ApplyResult(self._store.revision, request.TTL)

    def _revoke_lease(
        self, lease_id: int, lease: Lease, *, expired: bool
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
            self.lease_expired(lease_id, self._store.time_ns, changed)
        return ApplyResult(now, changed)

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

    # -- users --

    def check_entry_permission(
        self, request: Request, operation: Message
    ) -> Rejection | None:
        """Find what forbids a client's request in the log; members' own are allowed."""
        by = request.requester
        if by.is_member:
            return None
        principal = Principal(by.user, by.revision) if by.user else None
        return self.check_permission(principal, operation)

    def check_permission(
        self, principal: Principal | None, request: Message
    ) -> Rejection | None:
        """
        Find what forbids a request, by the users, roles and leases of this moment.

        :param principal: the user who asks; None: unknown.
        """
        return self.accounts.check_permission(principal, request, self.leases)

    def check_leases(self, principal: Principal) -> Generator[None, None, None]:
        """
        Check in steps that a user may read the keys of all leases.

        :raises Refused: it may not.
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
            principal = Principal(request.user, self.accounts.revision)
            self.token_issued(token, principal, time_ns)
        return ApplyResult(self._store.revision, token)

    def _delete_role(
        self, request: AuthRoleDeleteRequest
    ) -> Generator[None, None, object]:
        rejection = yield from self.accounts.delete_role(request)
        return rejection or ApplyResult(self._store.revision)

    def _check_alarms(self, kind: str, request: Request) -> Rejection | None:
        """Find the alarm that forbids a request."""
        if kind not in _BLOCKED_BY_CORRUPT_ALARM:
            return None
        kinds = {alarm for _, alarm in self._alarms}
        if CORRUPT in kinds:
            return rpc_errors.CORRUPT
        if (
            NO_SPACE in kinds
            and kind in _BLOCKED_BY_NO_SPACE_ALARM
            and (kind != "txn" or any(puts_in(request.txn)))
        ):
            return rpc_errors.NO_SPACE
        return None

    # -- other machines, time --

    def internal_writes(self, writes: Sequence[InternalWrite]) -> None:
        """Do nothing: the bookkeeping of other machines is the v2 store's."""

    def due(self, *, time_ns: int) -> Sequence[bytes]:
        """Nothing: the time of leases is not counted by the log's clock."""
        del time_ns
        return ()

    # -- snapshots --

    def snapshot(self) -> Section:
        state = SnapshotState(self._store, self.leases, self._alarms, self.accounts)
        chunks = snapshot.encode(state, self._pin_log())
        return Section(self.name, snapshot.VERSION, chunks)

    def _pin_log(self) -> RevisionPin:
        return self._store.pin(self._store.log.first - 1)

    def compute_checksum(self) -> ChecksumSteps:
        header = b"%d %d %r" % (len(self.leases), self._lease_sum, self.alarms)
        accounts = self.accounts
        if not accounts.is_unmodified:
            header += b" %d %d %d %d" % (
                accounts.enabled,
                accounts.revision,
                accounts.since,
                accounts.checksum,
            )
        return checksums.compute_checksum(self._store, header, self._pin_log())

    def prepare_restore(self, *, version: int, chunks: Iterable[bytes]) -> RestoreSteps:
        """
        Read a snapshot that replaces everything; version 0: of a release without v3.

        Watchers live on: they go on after the last revision that they have heard of, or end
        if that was compacted.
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
        self._live.detach_from_store()
        for backlog in self._backlogs:
            if backlog.group is not None:
                backlog.group.detach_from_store()
        seen, note = self._store.revision, self._store.observer
        self._replaced.append(self._store)
        self._store = state.store
        self.leases = state.leases
        self._lease_sum = state.lease_sum
        self._alarms = state.alarms
        self.accounts = state.accounts
        if note is not None:
            state.store.observer = note
            self._report_restored_changes(note, seen)

    def history(self, key: bytes, limit: int) -> list[tuple[int, bytes | None]]:
        """See :meth:`kvd.store.mvcc.store.Store.history`."""
        return self._store.history(key, limit)

    def changes_at(self, revision: int) -> ChangeMap:
        """Return a copy of a revision's changes; empty if it is 0 or was compacted."""
        found = ChangeMap()
        # An import later in the same batch of entries may have replaced the store.
        for store in [self._store, *reversed(self._replaced)]:
            if store.log.first <= revision < store.log.end:
                changes = store.log.at(revision)
                if not isinstance(changes, bytes):
                    return changes.copy()
                found[key_of(changes)] = changes
                break
        return found

    def observe_changes(
        self, note: Callable[[RevisionSummary | MissedChanges], object]
    ) -> None:
        """
        Call ``observer`` with each revision from now on, and with the last ones of a snapshot.

        :param observer: called while requests are applied, so that it must be as quick as
            ``append`` of a list.
        """
        self._store.observer = note

    def _report_restored_changes(
        self, note: Callable[[RevisionSummary | MissedChanges], object], seen: int
    ) -> None:
        """Call ``observer`` with a restored snapshot's last changes after revision ``seen``."""
        store = self._store
        revision, budget = store.revision, OBSERVED_CHANGES_MAX
        first = max(seen + 1, store.log.first, revision + 1 - OBSERVED_CHANGES_MAX)
        found: list[RevisionSummary] = []
        while revision >= first and budget > 0:
            changes = store.log.at(revision)
            noted = tuple(
                [
                    (key, change, self.record_before(change))
                    for key, change in islice(iter_keyed_changes(changes), budget)
                ]
            )
            if not noted:  # a revision bump, before which there is no history
                break
            count = 1 if isinstance(changes, bytes) else len(changes)
            found.append(RevisionSummary(revision, 0, count, noted))
            budget -= len(noted)
            revision -= 1
        if revision > seen:
            note(MissedChanges(self.name, seen + 1, revision))
        for past in reversed(found):
            note(past)

    # -- local reads --

    @property
    def revision(self) -> int:
        """The revision of the newest change."""
        return self._store.revision

    @property
    def compacted_revision(self) -> int:
        """The revision below which nothing can be read any more; 0: never compacted."""
        return self._store.compacted_revision

    @property
    def first_watched_revision(self) -> int:
        """
        The oldest revision that a watcher can begin with; 0: any.

        It is the compacted one, or the next in a store that was restored without its changes.
        """
        compacted = self._store.compacted_revision
        if compacted <= FIRST_REVISION:  # before it nothing has changed
            return 0
        return max(compacted, self._store.log.first)

    @property
    def size(self) -> int:
        """Approximate size in bytes of the keys, their history and the leases."""
        return self._store.size + self.lease_size

    @property
    def lease_size(self) -> int:
        """The part of :attr:`size` that the leases take."""
        return len(self.leases) * LEASE_BYTES

    @property
    def live_size(self) -> int:
        """The part of :attr:`size` that a compaction would leave."""
        return self._store.live_size + self.lease_size

    @property
    def alarms(self) -> list[tuple[int, int]]:
        """The alarms that are raised: member ids and kinds, ascending."""
        return sorted(self._alarms)

    def check_revision(self, revision: int) -> None:
        """
        Check that a revision can be read; 0 and less stand for the newest.

        :raises Refused: it was compacted, or is yet to come.
        """
        rejection = self._store.check_readable(revision)
        if rejection is not None:
            raise RequestRejected(rejection)

    def count(self, within: Interval) -> int:
        """Count the keys of an interval as they are now."""
        return self._store.live.count(*within)

    def scan(self, within: Interval, limit: int) -> tuple[list[bytes], list[bytes]]:
        """The first ``limit`` keys of an interval as they are now, and their records."""
        return self._store.live.range_items(*within, limit)

    def estimate_range_size(self, request: RangeRequest) -> int:
        """Count the records that a range may find, about, without a look at them."""
        return estimate_range_size(self._store, request)

    def evaluate_short_range(self, request: RangeRequest) -> RangeResult | None:
        """Evaluate a short range of the newest state; None: it takes :meth:`evaluate_range`."""
        return evaluate_short_range(self._store, request)

    def find(
        self, request: RangeRequest, view: ReadView | None = None
    ) -> Generator[None, None, RangeResult]:
        """
        Evaluate a range in steps of about 1 ms, on the state of this moment.

        :param view: the state amid a transaction; None: that of the request's revision.
        :raises Refused: see :meth:`check_revision`.
        """
        if view is None:
            self.check_revision(request.revision)
            revision = request.revision
            view = ReadView(revision if revision > 0 else self._store.revision)
        store = self._store_at(view.revision)
        return evaluate_range(store, request, view, store.pin(view.revision))

    def _store_at(self, revision: int) -> Store:
        """Return the store that has a revision which was readable in this batch."""
        if revision >= self._store.log.first - 1:
            return self._store
        stores = [
            store
            for store in self._stores_with_pending_ranges
            if revision <= store.revision
        ]
        return stores[0] if stores else self._store

    def txn_cost(self, txn: TxnRequest) -> int:
        """Count the operations of a transaction, and the keys that they look at."""
        return _txn_cost(self._store, txn)

    def read_txn(self, txn: TxnRequest) -> ApplyResult | Rejection | None:
        """
        Carry out a transaction that only reads on the state of this moment.

        :returns: None if it takes so long that it has to go through the log.
        """
        if not _is_short(_txn_cost(self._store, txn), txn.ByteSize()):
            return None
        transaction = Transaction(self._store, self.leases)
        branch = run_to_completion(transaction.choose_branch(txn))
        rejection = transaction.check(branch)
        if rejection is not None:
            return rejection
        return ApplyResult(
            self._store.revision, run_to_completion(transaction.run(branch))
        )

    def hash_kv(self, revision: int) -> Generator[None, None, tuple[int, int]]:
        """
        Compute etcd's HashKV in steps, of the keys at a revision; 0: the newest.

        :returns: the checksum, and the revision up to which the store was compacted.
        :raises Refused: see :meth:`check_revision`.
        """
        self.check_revision(revision)
        hold = self._pin_log()
        return checksums.hash_kv(self._store, revision or self._store.revision, hold)

    def backend_items(self) -> Callable[[], Iterator[list[Item]]]:
        """
        Hold the changes of this moment, as etcd has them on its disk.

        :returns: a function that goes through them; see :func:`kvd.store.mvcc.backend_items.stored_items`.
        """
        store = self._store
        compacted = store.compacted_revision
        return partial(
            stored_items,
            store,
            store.revision,
            self._pin_log(),
            compacted=compacted,
            live_at=compacted,
        )

    # -- watchers --

    def publish(self) -> bool:
        """
        Tell some of the watchers that are up to date what was applied.

        :returns: whether there is more to tell them.
        :raises WatchersFailed: see :meth:`_step_group`.
        """
        self._stores_with_pending_ranges.clear()
        store, live = self._store, self._live
        if live.position > store.revision and not live.has_pending_changes:
            return False
        is_publishing = self._step_group(live)
        self.collect_garbage(GC_STEP_CHANGES)
        return is_publishing

    def watch(self, within: Interval, *, position: int, callback: Callback) -> Watcher:
        """
        Register a watcher.

        :param position: the first revision of interest, not below
            :attr:`first_watched_revision`.
        :param callback: see :data:`kvd.store.mvcc.watchers.Callback`.
        """
        position = max(position, FIRST_REVISION + 1)  # nothing has changed before
        watcher = Watcher(within, position=position, callback=callback)
        self.resume(watcher)
        return watcher

    def resume(self, watcher: Watcher) -> None:
        """Go on to tell a watcher that has not taken its changes, from there on."""
        if watcher.position > self._store.revision and self._live.may_join(watcher):
            self._live.add(watcher)
        else:
            self._undelivered = min(self._undelivered, watcher.position)
            is_near = watcher.position >= self._store.revision - NEAR_REVISIONS
            (self._near if is_near else self._far).waiting[watcher] = None

    def cancel(self, watcher: Watcher) -> None:
        """End a watcher; it hears nothing more."""
        watcher.callback = None
        if not self._live.remove(watcher):
            self._near.remove(watcher)
            self._far.remove(watcher)

    def is_synced(self, watcher: Watcher) -> bool:
        """True if a watcher has heard of everything that was applied."""
        live = self._live
        return (
            live.position > self._store.revision
            and not live.has_pending_changes
            and live.has(watcher)
        )

    def notify_unsynced(self) -> bool:
        """
        Tell some of the watchers that are behind what they have missed.

        :returns: whether some are still behind; those that did not take their changes are
            not among them.
        :raises WatchersFailed: see :meth:`_step_group`.
        """
        self._backlogs.reverse()  # they take turns
        for backlog in self._backlogs:
            if not backlog.is_empty:
                self._advance_backlog(backlog)
                break
        return not (self._near.is_empty and self._far.is_empty)

    def _advance_backlog(self, backlog: Backlog) -> None:
        late, live = backlog.current_group(), self._live
        self._step_group(late)
        if (
            late.position >= live.position
            and not late.has_pending_changes
            and not live.has_pending_changes
        ):
            for watcher in late.all():
                watcher.position = max(watcher.position, late.position)
                live.add(watcher)
            backlog.group = None

    def _step_group(self, group: WatcherGroup) -> bool:
        """
        Take a step of a round.

        :raises WatchersFailed: a bug of ours, and the end of its watchers. Nothing else has
            changed, and all the others go on.
        """
        try:
            group.cancel_compacted(self._store.log.first)
            has_more = group.step(self._store)
        except Exception as error:
            for watcher in group.abandon():
                callback = watcher.callback
                if callback is not None:  # else another callback has ended the watcher
                    callback([], FAILED)
            raise WatchersFailed from error
        self._undelivered = min(self._undelivered, group.first_undelivered)
        group.first_undelivered = NEVER
        return has_more

    def record_before(self, change: bytes) -> bytes | None:
        """
        Find the record that a key had before a change.

        :returns: None: it had none, or that was compacted and is gone.
        """
        revision = mod_revision_of(change)
        if revision < self._store.log.first:
            return None
        found = self._store.record_at(key_of(change), revision - 1)
        # Amid the first revision of the log, what is before it may be forgotten already.
        return None if found is None or mod_revision_of(found) >= revision else found

    def pin_before(self, change: bytes) -> RevisionPin:
        """
        Keep what :meth:`record_before` finds for a change and those after it, as long as the
        result exists.
        """
        return self._store.pin(mod_revision_of(change) - 1)

    # -- memory --

    @property
    def has_garbage(self) -> bool:
        """True while :meth:`collect_garbage` has something to do."""
        return any(
            not store.is_pinned for store in self._replaced
        ) or self._store.has_garbage(self._watcher_backlog())

    def _watcher_backlog(self) -> WatcherBacklog:
        first_unsent = self._live.first_unsent
        for backlog in self._backlogs:
            if backlog.group is not None:
                first_unsent = min(first_unsent, backlog.group.first_unsent)
        first_undelivered = min(self._undelivered, self._undelivered_before)
        return WatcherBacklog(
            first_unsent, first_undelivered, self._undelivered_bytes_max
        )

    def release_undelivered(self) -> None:
        """
        Let a compaction remove the changes that watchers have not taken since the last call.

        To be called about twice a minute: a client that reads has taken them by then, and
        one that reads nothing has its watcher ended.
        """
        self._undelivered_before, self._undelivered = self._undelivered, NEVER

    def collect_garbage(self, limit: int) -> None:
        """Free the memory of about ``limit`` changes that were compacted."""
        for store in self._replaced:
            if not store.is_pinned:  # by a reader that began before it was replaced
                if not store.free_some():
                    self._replaced.remove(store)
                return
        self._store.collect_garbage(limit, self._watcher_backlog())


def operations_of(txn: TxnRequest) -> list[RequestOp]:
    """The operations in both branches of a transaction, but not those of inner ones."""
    # Slices: a loop over protobuf's own list ends with an IndexError, which is slow.
    return txn.success[:] + txn.failure[:]


def puts_in(txn: TxnRequest) -> Iterator[PutRequest]:
    """The puts in all branches of a transaction."""
    for operation in operations_of(txn):
        kind = operation.WhichOneof("request")
        if kind == "request_put":
            yield operation.request_put
        elif kind == "request_txn":
            yield from puts_in(operation.request_txn)


def _is_short(keys: int, size: int) -> bool:
    """
    True if a request may be carried out in one step.

    :param size: bytes with which it may compare each of the keys that it looks at.
    """
    return keys <= STEP_KEYS and keys * size <= _COMPARED_BYTES_PER_STEP


def _txn_cost(store: Store, txn: TxnRequest) -> int:
    """Count the operations of a transaction, and the keys that they look at."""
    weight = 0
    for compare in txn.compare[:]:
        weight += 1
        if compare.range_end:
            weight += _count_keys(store, compare.key, compare.range_end)
    for operation in operations_of(txn):
        weight += 1
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            weight += _txn_cost(store, operation.request_txn)
        elif kind == "request_delete_range":
            deletion = operation.request_delete_range
            weight += _count_keys(store, deletion.key, deletion.range_end)
    return weight


def _count_keys(store: Store, key: bytes, range_end: bytes) -> int:
    if not range_end:
        return 1
    least, end = interval(key, range_end)
    return store.live.count(least, end)
