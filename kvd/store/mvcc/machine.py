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
from kvd.store.mvcc.change_log import NOTED_MAX, ChangeMap, PastRevision, each_item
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
from kvd.store.mvcc.put_fast_path import PlainPut, puts_of_entry
from kvd.store.mvcc.ranges import Found, find, find_now, size_of
from kvd.store.mvcc.records import key_of, mod_revision_of
from kvd.store.mvcc.results import Deleted, Done, OperationResult, Put, TxnResult, View
from kvd.store.mvcc.revision_pins import Hold
from kvd.store.mvcc.rpc_errors import Refusal, Refused, Status
from kvd.store.mvcc.snapshot import State
from kvd.store.mvcc.store import FIRST_REVISION, FORGOTTEN_MAX, Store, Unheard
from kvd.store.mvcc.transaction import STEP_KEYS, Transaction, comparison_holds
from kvd.store.mvcc.watchers import (
    FAILED,
    MATCHES_MAX,
    NEVER,
    Backlog,
    Callback,
    Round,
    Watcher,
)
from kvd.store.state_machine import (
    Applying,
    Checking,
    InternalWrite,
    Missed,
    Restoring,
    Section,
    at_once,
)

NO_SPACE: Final = 1
CORRUPT: Final = 2
ALARMS_MAX: Final = 1000
"""
Maximum number of alarms: a client may raise them for members that do not exist. Members must
agree on it: a change needs another feature level.
"""

_UNREADABLE: Final = Refusal(Status.INTERNAL, "cannot decode the request")

# All comparisons and deletions of a transaction may look at _WEIGHT_FREE keys and, beyond
# that, _WALKS_MAX times at each key of the store: nothing else is applied meanwhile. Members
# must agree on these numbers: a change of them needs another feature level.
_WALKS_MAX: Final = 8
_WEIGHT_FREE: Final = 100_000

UNTAKEN_BYTES_MAX: Final = 128 << 20
"""
Maximum size of the history that a compaction leaves, for a while, to watchers whose clients
read more slowly than others write; etcd keeps as much for one of them.
"""

NEAR_REVISIONS: Final = 1000
"""Lag beyond which watchers catch up in a group of their own, so that others do not wait."""

_COMPARED_AT_ONCE: Final = 8 << 20  # bytes

_LEASE_OWNERS_LEVEL: Final = 5
_USERS_LEVEL: Final = 4  # the feature level from which on there are users and roles
# The first byte of an alarm request, field 8; the fields of requests about users are higher.
_LAST_BEFORE_USERS: Final = b"\x42"
_IMPORT_LEVEL: Final = 5
_IMPORT: Final = b"\xaa\x01"  # the tag of an import, field 21
_TXN: Final = 0x1A  # the first byte of a transaction, field 3

# Requests that an alarm for damaged data refuses.
_ALARMED: Final = frozenset(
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
_ALARMED_BY_PUTS: Final = frozenset(("put", "txn", "lease_grant", "import_keys"))


class V3:
    """
    The v3 machine: writes come through the log, ranges and watches are local.

    The body of a request is a ``kvdpb.Request``. ``apply`` answers a
    :class:`~kvd.store.mvcc.results.Done` or a
    :class:`~kvd.store.mvcc.rpc_errors.Refusal`.

    :param untaken_bytes_max: see :data:`UNTAKEN_BYTES_MAX`.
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
        untaken_bytes_max: int = UNTAKEN_BYTES_MAX,
        matches_max: int = MATCHES_MAX,
    ) -> None:
        self._untaken_bytes_max = untaken_bytes_max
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
        self._live = Round(FIRST_REVISION + 1, matches_max=matches_max)
        # Watchers that are some revisions behind, and those that are far behind.
        self._near = Backlog(matches_max=matches_max)
        self._far = Backlog(matches_max=matches_max)
        self._backlogs = [self._near, self._far]  # the next to be told first
        # The first revision that a watcher did not take, or waits for: since the last call of
        # release_untaken, and between that one and the call before.
        self._untaken = self._untaken_before = NEVER
        self._replaced: list[Store] = []  # old stores, whose memory is freed bit by bit
        # Stores on which transactions ran since the last publish, oldest first. Their
        # ranges are evaluated after the batch, when an import may have replaced them.
        self._unanswered: list[Store] = []

    # -- the log --

    def needs_feature_level(self, body: bytes) -> int:
        """See ``Growing``: users and roles came later."""
        if body.startswith(_IMPORT):
            return _IMPORT_LEVEL
        is_older = body[:1] <= _LAST_BEFORE_USERS
        return self.since_feature_level if is_older else _USERS_LEVEL

    def raised(self, feature_level: int) -> None:
        """See ``Growing``: without users a snapshot is as it was before there were any."""
        self._feature_level = feature_level

    def apply(self, *, index: int, time_ns: int, body: bytes) -> object:
        self._store.time_ns = time_ns  # for note_changes; leases have their own clock
        if not (self.accounts.enabled or self._alarms):
            plain = puts_of_entry(body)
            if plain is not None and comparison_holds(plain.comparison, self._store):
                return self._put_all(plain.puts, is_txn=body[0] == _TXN)
        try:
            request = Request.FromString(body)
        except DecodeError:
            return _UNREADABLE
        kind = request.WhichOneof("request")
        if kind is None:
            return _UNREADABLE
        if self.accounts.enabled:
            refusal = self.unauthorized(request, getattr(request, kind))
            if refusal is not None:
                return refusal
        if self._alarms:
            refusal = self._alarmed(kind, request)
            if refusal is not None:
                return refusal
        if kind == "put":
            return self._put(request.put)
        if kind == "txn":
            weight = _weight(self._store, request.txn)
            if weight > _WEIGHT_FREE + _WALKS_MAX * len(self._store.live):
                return rpc_errors.TOO_MANY_OPS
            return self._begin(self._txn(request.txn), weight, len(body))
        if kind == "delete_range":
            deletion = request.delete_range
            keys = _keys_in(self._store, deletion.key, deletion.range_end)
            return self._begin(self._delete(deletion), keys)
        if kind == "compaction":
            return self._compact(request.compaction)
        if kind == "lease_grant":
            return self._grant(request.lease_grant, request.requester.user)
        if kind == "lease_revoke":
            lease = self.leases.get(request.lease_revoke.ID)
            if lease is None:
                return rpc_errors.LEASE_NOT_FOUND
            revoking = self._revoke(
                request.lease_revoke.ID, lease, expired=request.requester.is_member
            )
            return self._begin(revoking, len(lease.keys))
        if kind == "lease_checkpoint":
            return self._checkpoint(request.lease_checkpoint)
        if kind == "import_keys":
            return Applying(self._import(request.import_keys.kvs[:]))
        if kind == "alarm":
            return self._alarm(request)
        if kind == "issue_token":
            return self._issue_token(request.issue_token, index, time_ns)
        if kind == "role_delete":
            grants = self.accounts.roles.get(request.role_delete.role, {})
            items = len(self.accounts.users) + len(grants)
            return self._begin(self._delete_role(request.role_delete), items)
        refusal = self.accounts.change(kind, getattr(request, kind))
        return refusal or Done(self._store.revision)

    @staticmethod
    def _begin(
        steps: Generator[None, None, object], keys: int, size: int = 0
    ) -> object:
        """Carry out a request at once, unless it takes long; see :func:`_is_short`."""
        return at_once(steps) if _is_short(keys, size) else Applying(steps)

    def _put(self, put: PutRequest) -> Done | Refusal:
        transaction = Transaction(self._store, self.leases)
        refusal = transaction.check_put(put)
        if refusal is not None:
            return refusal
        before = transaction.put(put)
        transaction.make_changes()
        return Done(self._store.revision, Put(before if put.prev_kv else None))

    def _put_all(self, puts: list[PlainPut], *, is_txn: bool) -> Done | Refusal:
        """Carry out a request as :meth:`_put` or :meth:`_txn` would, if it has only such puts."""
        for _, _, lease in puts:
            if lease and lease not in self.leases:
                return rpc_errors.LEASE_NOT_FOUND
        transaction = Transaction(self._store, self.leases)
        live = self._store.live
        for key, value, lease in puts:
            transaction.put_record(key, value, lease, live.get(key))
        transaction.make_changes()
        done = Put(None)
        results: list[OperationResult] = [done] * len(puts)
        return Done(
            self._store.revision, TxnResult(True, results, 0) if is_txn else done
        )

    def _txn(self, txn: TxnRequest) -> Generator[None, None, object]:
        if self._store not in self._unanswered:
            self._unanswered.append(self._store)
        transaction = Transaction(self._store, self.leases)
        branch = yield from transaction.choose(txn)
        refusal = transaction.check(branch)
        if refusal is not None:
            return refusal
        result = yield from transaction.run(branch)
        yield from transaction.commit()
        return Done(self._store.revision, result)

    def _delete(self, request: DeleteRangeRequest) -> Generator[None, None, object]:
        transaction = Transaction(self._store, self.leases)
        deleted: Deleted = yield from transaction.delete(request)
        yield from transaction.commit()
        return Done(self._store.revision, deleted)

    def _compact(self, request: CompactionRequest) -> Done | Refusal:
        store, revision = self._store, request.revision
        if revision > store.revision:
            return rpc_errors.FUTURE_REV
        compacted = store.compacted_revision
        if revision < 0 or (compacted and revision <= compacted):
            return rpc_errors.COMPACTED
        store.compacted_revision = revision
        return Done(store.revision)

    def _import(self, kvs: list[KeyValue]) -> Generator[None, None, object]:
        refusal = check_import(kvs)
        if refusal is not None:
            return refusal
        if any(kv.lease and kv.lease not in self.leases for kv in kvs):
            return rpc_errors.LEASE_NOT_FOUND
        revision = max([self._store.revision + 1] + [kv.mod_revision for kv in kvs])
        yield from self._discard_history(revision, kvs)
        return Done(revision)

    def bump_revision(self, revision: int) -> Generator[None, None, None]:
        """See ``Revisioned``."""
        return self._discard_history(revision, [])

    def _discard_history(
        self, revision: int, kvs: list[KeyValue]
    ) -> Generator[None, None, None]:
        """Continue at ``revision`` with only the live keys and ``kvs``."""
        old = self._store
        has_readers = old.is_held or old in self._unanswered
        store = yield from import_keys(
            old, kvs, self.leases, revision=revision, has_readers=has_readers
        )
        self._replace(
            State(store, self.leases, self._alarms, self.accounts, self._lease_sum)
        )

    def _grant(self, request: LeaseGrantRequest, user: str) -> Done | Refusal:
        if request.ID in self.leases:
            return rpc_errors.LEASE_EXIST
        # Members of release 1.0 know no owners, and must reach the same decisions.
        owner: Owner | None = None
        if self._feature_level >= _LEASE_OWNERS_LEVEL:
            owner = self.accounts.lease_owner(user)
        lease = self.leases[request.ID] = Lease(request.TTL, owner=owner)
        self._lease_sum += lease_checksum(request.ID, lease)
        self.leases_granted += 1
        self._note_lease(request.ID)
        return Done(self._store.revision, request.TTL)

    def _revoke(
        self, lease_id: int, lease: Lease, *, expired: bool
    ) -> Generator[None, None, object]:
        transaction = Transaction(self._store, self.leases)
        before = self._store.revision
        yield from transaction.end_lease(lease)
        del self.leases[lease_id]
        self._lease_sum -= lease_checksum(lease_id, lease)
        self.leases_revoked += 1
        self._note_lease(lease_id)
        yield from transaction.commit()
        now = self._store.revision
        changed = now if now > before else 0
        if expired and self.lease_expired is not None:
            self.lease_expired(lease_id, self._store.time_ns, changed)
        return Done(now, changed)

    def _note_lease(self, lease_id: int) -> None:
        if self.lease_changes is not None:
            self.lease_changes.append(lease_id)

    def _checkpoint(self, request: LeaseCheckpointRequest) -> Done:
        for checkpoint in request.checkpoints:
            lease = self.leases.get(checkpoint.ID)
            if lease is not None:
                lease.remaining = checkpoint.remaining_TTL
        return Done(self._store.revision)

    def _alarm(self, request: Request) -> Done | Refusal:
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
        return Done(self._store.revision, changed)

    # -- users --

    def unauthorized(self, request: Request, asked: Message) -> Refusal | None:
        """Find what forbids a client's request in the log; members' own are allowed."""
        by = request.requester
        if by.is_member:
            return None
        principal = Principal(by.user, by.revision) if by.user else None
        return self.refusal_of(principal, asked)

    def refusal_of(
        self, principal: Principal | None, request: Message
    ) -> Refusal | None:
        """
        Find what forbids a request, by the users, roles and leases of this moment.

        :param principal: the user who asks; None: unknown.
        """
        return self.accounts.refusal_of(principal, request, self.leases)

    def check_leases(self, principal: Principal) -> Generator[None, None, None]:
        """
        Check in steps that a user may read the keys of all leases.

        :raises Refused: it may not.
        """
        for at, lease_id in enumerate(list(self.leases), 1):
            asked = LeaseTimeToLiveRequest(ID=lease_id, keys=True)
            refusal = self.refusal_of(principal, asked)
            if refusal is not None:
                raise Refused(refusal)
            if not at % STEP_KEYS:
                yield

    def _issue_token(
        self, request: IssueTokenRequest, index: int, time_ns: int
    ) -> Done | Refusal:
        if not self.accounts.enabled:
            return rpc_errors.AUTH_NOT_ENABLED
        token = f"{request.secret}.{index}"
        if self.token_issued is not None:
            principal = Principal(request.user, self.accounts.revision)
            self.token_issued(token, principal, time_ns)
        return Done(self._store.revision, token)

    def _delete_role(
        self, request: AuthRoleDeleteRequest
    ) -> Generator[None, None, object]:
        refusal = yield from self.accounts.delete_role(request)
        return refusal or Done(self._store.revision)

    def _alarmed(self, kind: str, request: Request) -> Refusal | None:
        """Find the alarm that forbids a request."""
        if kind not in _ALARMED:
            return None
        kinds = {alarm for _, alarm in self._alarms}
        if CORRUPT in kinds:
            return rpc_errors.CORRUPT
        if (
            NO_SPACE in kinds
            and kind in _ALARMED_BY_PUTS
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
        state = State(self._store, self.leases, self._alarms, self.accounts)
        chunks = snapshot.encode(state, self._hold_log())
        return Section(self.name, snapshot.VERSION, chunks)

    def _hold_log(self) -> Hold:
        return self._store.hold(self._store.log.first - 1)

    def checking(self) -> Checking:
        head = b"%d %d %r" % (len(self.leases), self._lease_sum, self.alarms)
        accounts = self.accounts
        if not accounts.is_untouched:
            head += b" %d %d %d %d" % (
                accounts.enabled,
                accounts.revision,
                accounts.since,
                accounts.checksum,
            )
        return checksums.checking(self._store, head, self._hold_log())

    def restoring(self, *, version: int, chunks: Iterable[bytes]) -> Restoring:
        """
        Read a snapshot that replaces everything; version 0: of a release without v3.

        Watchers live on: they go on after the last revision that they have heard of, or end
        if that was compacted.
        """
        if version == 0:
            return partial(self._replace, State(Store(), {}, {}, Accounts()))
        if version != snapshot.VERSION:
            raise StorageError(
                f"the snapshot's v3 section has unknown version {version}"
            )
        state = yield from snapshot.restoring(chunks)
        return partial(self._replace, state)

    def _replace(self, state: State) -> None:
        self._live.leave_store()
        for backlog in self._backlogs:
            if backlog.round is not None:
                backlog.round.leave_store()
        seen, note = self._store.revision, self._store.note
        self._replaced.append(self._store)
        self._store = state.store
        self.leases = state.leases
        self._lease_sum = state.lease_sum
        self._alarms = state.alarms
        self.accounts = state.accounts
        if note is not None:
            state.store.note = note
            self._note_past(note, seen)

    def history(self, key: bytes, most: int) -> list[tuple[int, bytes | None]]:
        """See :meth:`kvd.store.mvcc.store.Store.history`."""
        return self._store.history(key, most)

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

    def note_changes(self, note: Callable[[PastRevision | Missed], object]) -> None:
        """
        Call ``note`` with each revision from now on, and with the last ones of a snapshot.

        :param note: called while requests are applied, so that it must be as quick as
            ``append`` of a list.
        """
        self._store.note = note

    def _note_past(
        self, note: Callable[[PastRevision | Missed], object], seen: int
    ) -> None:
        """Call ``note`` with a restored snapshot's last changes after revision ``seen``."""
        store = self._store
        revision, room = store.revision, NOTED_MAX
        first = max(seen + 1, store.log.first, revision + 1 - NOTED_MAX)
        found: list[PastRevision] = []
        while revision >= first and room > 0:
            changes = store.log.at(revision)
            noted = tuple(
                [
                    (key, change, self.record_before(change))
                    for key, change in islice(each_item(changes), room)
                ]
            )
            if not noted:  # a revision bump, before which there is no history
                break
            count = 1 if isinstance(changes, bytes) else len(changes)
            found.append(PastRevision(revision, 0, count, noted))
            room -= len(noted)
            revision -= 1
        if revision > seen:
            note(Missed(self.name, seen + 1, revision))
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
        refusal = self._store.refusal_at(revision)
        if refusal is not None:
            raise Refused(refusal)

    def count(self, within: Interval) -> int:
        """Count the keys of an interval as they are now."""
        return self._store.live.count(*within)

    def some(self, within: Interval, most: int) -> tuple[list[bytes], list[bytes]]:
        """The first ``most`` keys of an interval as they are now, and their records."""
        return self._store.live.some(*within, most)

    def size_of(self, request: RangeRequest) -> int:
        """Count the records that a range may find, about, without a look at them."""
        return size_of(self._store, request)

    def find_now(self, request: RangeRequest) -> Found | None:
        """Evaluate a short range of the newest state; None: it takes :meth:`find`."""
        return find_now(self._store, request)

    def find(
        self, request: RangeRequest, view: View | None = None
    ) -> Generator[None, None, Found]:
        """
        Evaluate a range in steps of about 1 ms, on the state of this moment.

        :param view: the state amid a transaction; None: that of the request's revision.
        :raises Refused: see :meth:`check_revision`.
        """
        if view is None:
            self.check_revision(request.revision)
            revision = request.revision
            view = View(revision if revision > 0 else self._store.revision)
        store = self._store_at(view.revision)
        return find(store, request, view, store.hold(view.revision))

    def _store_at(self, revision: int) -> Store:
        """Return the store that has a revision which was readable in this batch."""
        if revision >= self._store.log.first - 1:
            return self._store
        stores = [store for store in self._unanswered if revision <= store.revision]
        return stores[0] if stores else self._store

    def weigh(self, txn: TxnRequest) -> int:
        """Count the operations of a transaction, and the keys that they look at."""
        return _weight(self._store, txn)

    def read_txn(self, txn: TxnRequest) -> Done | Refusal | None:
        """
        Carry out a transaction that only reads on the state of this moment.

        :returns: None if it takes so long that it has to go through the log.
        """
        if not _is_short(_weight(self._store, txn), txn.ByteSize()):
            return None
        transaction = Transaction(self._store, self.leases)
        branch = at_once(transaction.choose(txn))
        refusal = transaction.check(branch)
        if refusal is not None:
            return refusal
        return Done(self._store.revision, at_once(transaction.run(branch)))

    def hash_kv(self, revision: int) -> Generator[None, None, tuple[int, int]]:
        """
        Compute etcd's HashKV in steps, of the keys at a revision; 0: the newest.

        :returns: the checksum, and the revision up to which the store was compacted.
        :raises Refused: see :meth:`check_revision`.
        """
        self.check_revision(revision)
        hold = self._hold_log()
        return checksums.hash_kv(self._store, revision or self._store.revision, hold)

    def stored(self) -> Callable[[], Iterator[list[Item]]]:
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
            self._hold_log(),
            compacted=compacted,
            live_at=compacted,
        )

    # -- watchers --

    def publish(self) -> bool:
        """
        Tell some of the watchers that are up to date what was applied.

        :returns: whether there is more to tell them.
        :raises WatchersFailed: see :meth:`_step`.
        """
        self._unanswered.clear()
        store, live = self._store, self._live
        if live.position > store.revision and not live.is_gathering:
            return False
        is_publishing = self._step(live)
        self.forget(FORGOTTEN_MAX)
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
            self._untaken = min(self._untaken, watcher.position)
            is_near = watcher.position >= self._store.revision - NEAR_REVISIONS
            (self._near if is_near else self._far).waiting[watcher] = None

    def cancel(self, watcher: Watcher) -> None:
        """End a watcher; it hears nothing more."""
        watcher.callback = None
        if not self._live.remove(watcher):
            self._near.remove(watcher)
            self._far.remove(watcher)

    def has_told(self, watcher: Watcher) -> bool:
        """True if a watcher has heard of everything that was applied."""
        live = self._live
        return (
            live.position > self._store.revision
            and not live.is_gathering
            and live.has(watcher)
        )

    def tell_late(self) -> bool:
        """
        Tell some of the watchers that are behind what they have missed.

        :returns: whether some are still behind; those that did not take their changes are
            not among them.
        :raises WatchersFailed: see :meth:`_step`.
        """
        self._backlogs.reverse()  # they take turns
        for backlog in self._backlogs:
            if not backlog.is_empty:
                self._tell_some(backlog)
                break
        return not (self._near.is_empty and self._far.is_empty)

    def _tell_some(self, backlog: Backlog) -> None:
        late, live = backlog.begun(), self._live
        self._step(late)
        if (
            late.position >= live.position
            and not late.is_gathering
            and not live.is_gathering
        ):
            for watcher in late.all():
                watcher.position = max(watcher.position, late.position)
                live.add(watcher)
            backlog.round = None

    def _step(self, around: Round) -> bool:
        """
        Take a step of a round.

        :raises WatchersFailed: a bug of ours, and the end of its watchers. Nothing else has
            changed, and all the others go on.
        """
        try:
            around.end_before(self._store.log.first)
            is_telling = around.step(self._store)
        except Exception as error:
            for watcher in around.abandon():
                callback = watcher.callback
                if callback is not None:  # else another callback has ended the watcher
                    callback([], FAILED)
            raise WatchersFailed from error
        self._untaken = min(self._untaken, around.untaken)
        around.untaken = NEVER
        return is_telling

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

    def hold_before(self, change: bytes) -> Hold:
        """
        Keep what :meth:`record_before` finds for a change and those after it, as long as the
        result exists.
        """
        return self._store.hold(mod_revision_of(change) - 1)

    # -- memory --

    @property
    def has_garbage(self) -> bool:
        """True while :meth:`forget` has something to do."""
        return any(
            not store.is_held for store in self._replaced
        ) or self._store.has_garbage(self._unheard())

    def _unheard(self) -> Unheard:
        untold = self._live.untold
        for backlog in self._backlogs:
            if backlog.round is not None:
                untold = min(untold, backlog.round.untold)
        untaken = min(self._untaken, self._untaken_before)
        return Unheard(untold, untaken, self._untaken_bytes_max)

    def release_untaken(self) -> None:
        """
        Let a compaction remove the changes that watchers have not taken since the last call.

        To be called about twice a minute: a client that reads has taken them by then, and
        one that reads nothing has its watcher ended.
        """
        self._untaken_before, self._untaken = self._untaken, NEVER

    def forget(self, most: int) -> None:
        """Free the memory of about ``most`` changes that were compacted."""
        for store in self._replaced:
            if not store.is_held:  # by a reader that began before it was replaced
                if not store.free_some():
                    self._replaced.remove(store)
                return
        self._store.forget(most, self._unheard())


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
    return keys <= STEP_KEYS and keys * size <= _COMPARED_AT_ONCE


def _weight(store: Store, txn: TxnRequest) -> int:
    """Count the operations of a transaction, and the keys that they look at."""
    weight = 0
    for compare in txn.compare[:]:
        weight += 1
        if compare.range_end:
            weight += _keys_in(store, compare.key, compare.range_end)
    for operation in operations_of(txn):
        weight += 1
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            weight += _weight(store, operation.request_txn)
        elif kind == "request_delete_range":
            deletion = operation.request_delete_range
            weight += _keys_in(store, deletion.key, deletion.range_end)
    return weight


def _keys_in(store: Store, key: bytes, range_end: bytes) -> int:
    if not range_end:
        return 1
    least, end = interval(key, range_end)
    return store.live.count(least, end)
