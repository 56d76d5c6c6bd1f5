"""
Writes the calls of the v3 API that change something, or are refused, to the audit log.

This stands before all other checks of a call, so that none can end without it. What a lock or an
election does is written as the calls for keys that it is made of.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Final, cast

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.frontend.admin.audit_log import (
    NAMES_BYTES_MAX,
    AuditLog,
    Result,
    names,
    quoted,
)
from kvd.frontend.v3.calls import (
    AnswerCall,
    Caller,
    Encoded,
    OpenCall,
    Reply,
    RequestStream,
    ResponseOutlet,
    Rpcs,
    chainable,
    gated,
    lists_alarms,
)
from kvd.frontend.v3.failures import refusal_of
from kvd.store.membership.members import MemberRecord
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc import refusals
from kvd.store.mvcc.change_log import ChangeMap
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.messages import Message, Method
from kvd.store.mvcc.records import is_deletion
from kvd.store.mvcc.refusals import Refusal, Status
from kvd.store.mvcc.results import Deleted, Done, Put, TxnResult

_TXN: Final = "/etcdserverpb.KV/Txn"
_REVOKE: Final = "/etcdserverpb.Lease/LeaseRevoke"
_IMPORT: Final = "/kvdpb.Migration/ImportKeys"
# The memory of a change that waits to be written, besides its key.
_CHANGE_BYTES: Final = 200
# Traits of methods whose calls are written only if they are refused.
_UNWRITTEN: Final = frozenset(("reads", "of-others"))
_FORBIDDEN: Final = frozenset((Status.PERMISSION_DENIED, Status.UNAUTHENTICATED))
# Refusals for a user that was not proved; their status is only that of a wrong argument.
_UNPROVED: Final = (
    refusals.USER_EMPTY,
    refusals.AUTH_FAILED,
    refusals.AUTH_OLD_REVISION,
    refusals.NO_PASSWORD_USER,
)
# Statuses after which a request may or may not have been carried out.
_UNDECIDED: Final = frozenset(
    (
        Status.CANCELLED,
        Status.UNKNOWN,
        Status.DEADLINE_EXCEEDED,
        Status.INTERNAL,
        Status.UNAVAILABLE,
    )
)
# The fields of requests that are written, by what they are called in a line. No other field is,
# whatever a later release of etcd puts into it.
_SHOWN: Final = {
    "key": "key",
    "range_end": "range_end",
    "name": "name",
    "user": "name",
    "role": "role",
    "peerURLs": "peer_urls",
    "ID": "id",
    "targetID": "id",
    "revision": "compacted",
    "perm": "",
    "create_request": "",
}
_OPERATIONS_MAX: Final = 2048
"""Maximum number of operations read for a line; a refused transaction may have far more."""

_ID_MAX: Final = (1 << 64) - 1
_ACCESS: Final = {0: "READ", 1: "WRITE", 2: "READWRITE"}


class Audit:
    """Wraps the methods of all services, and notes the leases that end by their time."""

    def __init__(self, log: AuditLog, machine: V3) -> None:
        self.log: Final = log
        self._machine: Final = machine

    def wrap(self, rpcs: Rpcs) -> Rpcs:
        """Wrap methods, so that the log gets their calls."""
        return gated(rpcs, answer=self._answer, open_=self._open)

    def note_leases(self, is_ours: Callable[[int], bool]) -> None:
        """
        Write the leases that end by their time, with their keys.

        :param is_ours: tells by the time of a request if this member has to write its line.
        """

        def expired(lease_id: int, time_ns: int, revision: int) -> None:
            if is_ours(time_ns):
                lease = f'"api":"v3","what":"lease expired","id":"{lease_id:x}"'
                self.write_change(lease, revision, "", "")
                self.log.remember(revision, f"the expiry of lease {lease_id:x}", "")

        self._machine.lease_expired = expired

    def _open(
        self, method: Method, open_: OpenCall, caller: Caller, outlet: ResponseOutlet
    ) -> RequestStream:
        call = AuditedCall(self, method, caller)
        try:
            return open_(call, outlet)
        finally:
            # Otherwise the call's headers would stay in memory until a full garbage collection.
            call.notes = None

    def _answer(
        self, method: Method, answer: AnswerCall, caller: Caller, request: Message
    ) -> Reply:
        call = AuditedCall(self, method, caller)
        if isinstance(request, pb.PutRequest):
            call.asked = f',"key":{quoted(request.key)}'
            call.changes = True
        else:
            call.asked = _asked(request)
            call.changes = (
                not method.traits & _UNWRITTEN
                and not lists_alarms(request)  # as each health check does
                and (method.path != _TXN or bool(call.asked))
            )
        try:
            response = answer(call, request)
        except Exception as error:
            call.failed(error)
            raise
        if call.is_followed:
            return response  # without a callback, which would be a quarter of the cost
        later = chainable(response)
        if not isinstance(later, Deferred):
            return call.answered(later)
        return later.addCallbacks(call.answered, call.failed_later)

    def write_change(self, facts: str, revision: int, user: str, address: str) -> None:
        """
        Record an applied request and all keys that it changed, in one or more lines.

        :param revision: the revision that the request created; 0: none.
        """
        if not revision:
            self.log.write(facts, user, address, "ok")
            return
        changes = self._machine.changes_at(revision)
        lines = _change_lines(facts, changes, revision)
        self.log.write(next(lines), user, address, "ok", revision)
        size = 2 * changes.key_bytes() + _CHANGE_BYTES * len(changes)
        self.log.write_remaining(lines, size, user, address)


def _change_lines(facts: str, changes: ChangeMap, revision: int) -> Iterator[str]:
    """Yield the fields of each line for a revision; all but the last have ``more``."""
    put: list[str] = []
    deleted: list[str] = []
    size = 0
    for key, record in changes.items():
        if size >= NAMES_BYTES_MAX:
            yield f'{facts}{_lists(put, deleted)},"more":true,"revision":{revision}'
            put, deleted, size = [], [], 0
        name = quoted(key)
        (deleted if is_deletion(record) else put).append(name)
        size += len(name.encode()) + 1
    yield f'{facts}{_lists(put, deleted)},"revision":{revision}'


def _lists(put: list[str], deleted: list[str]) -> str:
    fields = f',"put":[{",".join(put)}]' if put else ""
    return f'{fields},"deleted":[{",".join(deleted)}]' if deleted else fields


class AuditedCall(Caller):
    """
    The caller of one call that is carried out, and the notes on it that are made meanwhile.

    It is a copy, since all calls of a connection may share their caller; and its own ``notes``
    until its line is written, since a second object would make each put dearer.

    :ivar is_followed: whether the proposal of a put reports a failure itself.
    :ivar asked: fields with what it asks for.
    :ivar changes: whether it may change something; other calls are written if they are refused.
    :ivar user: name of the user who was found for it; empty: none.
    """

    def __init__(self, audit: Audit, method: Method, caller: Caller) -> None:
        # The base class would set the first four alike; this saves each put a call.
        self.client = caller.client
        self.metadata = caller.metadata
        self.principal = principal = caller.principal
        self.notes = self
        self._log = audit.log
        self._audit = audit
        self._path = method.path
        self.asked = ""
        self.is_followed = False
        self.changes = False
        self.user = "" if principal is None else principal.user

    def describe(self, request: Message) -> None:
        """Record this request, with the fields that the member has filled in."""
        self.asked = _asked(request)

    def applied(self, result: object) -> None:
        """
        Record the call's proposal if it took effect; see ``ApplyObserver``.

        If the client left or timed out, a line with the result ``unknown`` precedes it.
        """
        if not (self.changes and isinstance(result, (Done, MemberRecord))):
            return
        self.notes = None
        address = self.client.address
        if isinstance(result, Done) and isinstance(result.value, Put):
            revision = result.revision
            facts = f'"api":"v3","what":"KV/Put"{self.asked},"revision":{revision}'
            self._log.write(facts, self.user, address, "ok", revision)
            return
        revision = self._created_revision(result) if isinstance(result, Done) else 0
        # The line of a transaction names the keys that it changed, not all that it has.
        facts = self._what() + ("" if self._path == _TXN else self.asked)
        self._audit.write_change(facts, revision, self.user, address)

    def _created_revision(self, done: Done) -> int:
        """Return the revision that the call created; 0 if it changed no key."""
        value = done.value
        if isinstance(value, TxnResult):
            return done.revision if value.has_changes else 0
        if isinstance(value, Deleted):
            return done.revision if value.count else 0
        if self._path == _REVOKE:
            return cast(int, value)
        return done.revision if self._path == _IMPORT else 0

    def answered(self, response: Encoded) -> Encoded:
        """Record a successful call that had no proposal of its own, such as a login."""
        if self.notes is not None and self.changes:
            self._write(self.asked, "ok")
        self.notes = None
        return response

    def failed_later(self, failure: Failure) -> Failure:
        self.failed(failure.value)
        return failure

    def failed(self, error: BaseException | None) -> None:
        if self.notes is None:
            return
        self.notes = None
        self._end(refusal_of(error) or refusals.INTERNAL_ERROR)

    def refused(self, request: pb.Message, refusal: Refusal) -> None:
        """Write a request of a stream that its user may not make."""
        self.asked = _asked(request)
        self._end(refusal)

    def _end(self, refusal: Refusal) -> None:
        if refusal.status in _FORBIDDEN or refusal in _UNPROVED:
            result: Result = "refused"
        elif not self.changes:
            return
        else:
            result = "unknown" if refusal.status in _UNDECIDED else "failed"
        self._write(f'{self.asked},"status":"{Status(refusal.status).name}"', result)

    def _write(self, facts: str, result: Result) -> None:
        self._log.write(self._what() + facts, self.user, self.client.address, result)

    def _what(self) -> str:
        return f'"api":"v3","what":"{self._path[1:].removeprefix("etcdserverpb.")}"'


def _asked(request: pb.Message) -> str:
    """Make fields of what a request other than a put asks for, each behind a comma."""
    if isinstance(request, pb.TxnRequest):
        keys = list(islice(_keys_of(request), _OPERATIONS_MAX))
        more = ',"more":true' if len(keys) == _OPERATIONS_MAX else ""
        return names("keys", [key for key in keys if key is not None]) + more
    if isinstance(request, pb.ImportKeysRequest):
        return names("keys", [kv.key for kv in request.kvs[:_OPERATIONS_MAX]])
    shown = ""
    if isinstance(request, pb.Permission):
        shown = f',"access":"{_ACCESS.get(request.permType, "unknown")}"'
    for field, value in request.ListFields():
        name = _SHOWN.get(field.name)
        if name is None:
            continue
        if isinstance(value, pb.Message):
            shown += _asked(value)
        elif isinstance(value, int):
            text = f'"{value & _ID_MAX:x}"' if name == "id" else value
            shown += f',"{name}":{text}'
        elif isinstance(value, str | bytes):
            shown += f',"{name}":{quoted(value)}'
        else:
            shown += names(name, value)
    return shown


def _keys_of(txn: pb.TxnRequest) -> Iterator[bytes | None]:
    """Iterate over all operations: the key that each may change, or None for the others."""
    for operation in chain(txn.success, txn.failure):
        kind = operation.WhichOneof("request")
        if kind == "request_put":
            yield operation.request_put.key
        elif kind == "request_delete_range":
            yield operation.request_delete_range.key
        else:
            yield None
            if kind == "request_txn":
                yield from _keys_of(operation.request_txn)
