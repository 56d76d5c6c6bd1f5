"""The KV service: ranges, puts, deletions, transactions and compactions."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn, TypeAlias, TypeVar, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvd.errors import KvdError, RequestError, Unavailable
from kvd.frontend.v3.authorization import Authorization
from kvd.frontend.v3.calls import (
    PIECE_BYTES,
    Caller,
    Encoded,
    Listener,
    LongMessage,
    PendingResponse,
    Reply,
    ResponseOutlet,
    size_of,
)
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.failures import refusal_of, refuse
from kvd.frontend.v3.key_responses import (
    delete_response,
    field,
    in_a_row,
    is_short,
    list_response,
    nested,
    plain_puts_response,
    put_response,
    range_response,
    short_range_response,
)
from kvd.frontend.v3.key_validation import (
    check_delete,
    check_put,
    check_range,
    check_txn,
)
from kvd.frontend.v3.permits import Permit, Permits
from kvd.frontend.v3.pinned_reads import PinnedReads
from kvd.frontend.v3.quota import Quota, plain_puts_cost, put_cost, txn_cost
from kvd.frontend.v3.range_streams import RangeStream
from kvd.net.http.slices import run_in_slices
from kvd.replica.node.interfaces import Applied
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc import refusals
from kvd.store.mvcc.machine import operations_of, puts_in
from kvd.store.mvcc.plain_puts import plain_puts
from kvd.store.mvcc.ranges import Found
from kvd.store.mvcc.records import varint
from kvd.store.mvcc.refusals import Refusal, Refused, Status
from kvd.store.mvcc.results import (
    Deleted,
    Done,
    OperationResult,
    Put,
    Selected,
    TxnResult,
)
from kvd.store.mvcc.store import FORGOTTEN_MAX

if TYPE_CHECKING:
    from kvd.frontend.v3.audit import AuditedCall

T = TypeVar("T")
Response: TypeAlias = Encoded | Deferred[Encoded]
_Finding: TypeAlias = Generator[None, None, Found]
_FoundNow: TypeAlias = tuple[bytes, Found]  # with the header of that moment
# Protobuf tags of the fields of ``kvdpb.Request``, the body of a log entry.
_PUT, _DELETE, _TXN, _COMPACTION = b"\x0a", b"\x12", b"\x1a", b"\x22"
_EMPTY_HEADER: Final = b"\x0a\x00"  # of a transaction in a transaction, as etcd's
_STEP_OPERATIONS: Final = 64  # of a transaction, encoded in one step at most
LOOKS_MAX: Final = 1000
"""Keys that a transaction may look at while others do; that takes less than a millisecond."""

# etcd validates a request before it authenticates the client. Validating a larger
# transaction is too expensive to do for a client without credentials.
_ANONYMOUS_TXN_BYTES_MAX: Final = 2 << 10

TXN_BYTES_MAX: Final = 512 << 20
"""Maximum size of the response to a transaction, which may ask for all keys a thousand times."""

_TOO_LONG: Final = Refusal(
    Status.RESOURCE_EXHAUSTED,
    f"the transaction's response is larger than {TXN_BYTES_MAX} bytes",
)
# Clients match on etcd's text for a compacted revision, and would retry the write.
_TOO_SLOW: Final = Refusal(
    Status.UNKNOWN, "the revision that it reads was compacted in the meantime"
)


class Keys:
    """
    Answers requests for keys.

    :param authorization: checks requests that are no longer than they may be; reads once more
        when they read, and writes where they are applied.
    """

    def __init__(
        self, context: ServiceContext, quota: Quota, authorization: Authorization
    ) -> None:
        self._member = context.member
        self._store = context.store
        self._headers = context.headers
        self._responses = context.responses
        self._clock = context.clock
        self._alone = Permits(context.clock, 1)
        self._pinned = PinnedReads(context)
        self._operations_max = context.config.max_txn_ops
        self._request_bytes_max = context.config.max_request_bytes
        self._quota = quota
        self._authorization = authorization

    # -- methods ------------------------------------------------------------------------

    def range(self, caller: Caller, request: pb.RangeRequest) -> Reply:
        """Answer a range: from the newest state of the cluster, or from this member's."""
        check_range(request)
        return self._authorization.answer(caller, request, self._any_range)

    def put(self, caller: Caller, request: pb.PutRequest) -> Reply:
        """Put a key."""
        check_put(request)
        return self._authorization.answer(caller, request, self._put)

    def _put(self, caller: Caller, request: pb.PutRequest) -> Reply:
        notes = caller.notes
        if request.ignore_value:
            return self._propose_alone(
                caller,
                partial(put_cost, request, self._store),
                partial(
                    self._propose, _PUT, caller, request, self._put_done, notes=notes
                ),
            )
        cost = put_cost(request, self._store)
        proposal = _Proposal(self._quota, cost, self._put_done, None, notes)
        self._submit(proposal, _PUT, caller, _known_fields(request))
        # Not before: a refusal that is raised never reaches the proposal.
        if notes is not None:
            notes.is_followed = True
        return proposal

    def delete_range(self, caller: Caller, request: pb.DeleteRangeRequest) -> Reply:
        """Delete keys."""
        check_delete(request)
        return self._authorization.answer(caller, request, self._delete)

    def _delete(
        self, caller: Caller, request: pb.DeleteRangeRequest
    ) -> Deferred[Encoded]:
        done = partial(self._deleted, caller)
        return self._propose(_DELETE, caller, request, done)

    def txn(self, caller: Caller, request: pb.TxnRequest) -> Reply:
        """Carry out a transaction; one that only reads needs no entry in the log."""
        encoded = request.SerializeToString()
        is_large = len(encoded) > _ANONYMOUS_TXN_BYTES_MAX
        if is_large and self._authorization.is_anonymous(caller):
            return self._authorization.answer(caller, request, self.txn)
        # Plain puts have no unknown field; check_txn could refuse only their number, or a key
        # that comes twice.
        plain = plain_puts(encoded)
        puts = [] if plain is None else plain.puts
        if 0 < len({key for key, _, _ in puts}) == len(puts) <= self._operations_max:
            put_all = partial(self._put_all, encoded, plain_puts_cost(puts))
            return self._authorization.answer(caller, request, put_all)
        check_txn(request, operations_max=self._operations_max)
        return self._authorization.answer(caller, request, self._txn)

    def _put_all(
        self, encoded: bytes, cost: int, caller: Caller, _request: pb.TxnRequest
    ) -> Reply:
        done = partial(self._txn_done, caller)
        proposal = _Proposal(self._quota, cost, done, None, None)
        self._submit(proposal, _TXN, caller, encoded)
        return proposal

    def _txn(self, caller: Caller, request: pb.TxnRequest) -> Response:
        ranges = _ranges_of(request)
        if ranges is None:
            return self._propose_txn(caller, request)
        if all(each.serializable for each in ranges):
            return self._read_txn(caller, request)
        return self._read(partial(self._read_txn, caller, request))

    def range_stream(self, caller: Caller, outlet: ResponseOutlet) -> RangeStream:
        """Open a range whose response comes in chunks."""
        return RangeStream(
            outlet,
            find=partial(self._find_for_stream, caller),
            slices=self._responses.slices,
            chunk_bytes=self._request_bytes_max,
        )

    def _find_for_stream(
        self, caller: Caller, request: pb.RangeRequest
    ) -> Deferred[tuple[_FoundNow, Permit]]:
        if request.serializable:
            return self._find_all(caller, request)
        return self._read(partial(self._find_all, caller, request))

    def _find_all(
        self, caller: Caller, request: pb.RangeRequest
    ) -> Deferred[tuple[_FoundNow, Permit]]:
        items = self._store.size_of(request)
        begin = partial(self._find, caller, request)
        return self._responses.find(caller, items, begin, partial(self._track, request))

    def _track(self, request: pb.RangeRequest, result: Deferred[T]) -> Deferred[T]:
        """Limit how long a range may pin its revision, once its evaluation starts."""
        revision = request.revision if request.revision > 0 else self._store.revision
        return self._pinned.track(result, revision, refusals.COMPACTED)

    def _find(
        self, caller: Caller, request: pb.RangeRequest
    ) -> Generator[None, None, _FoundNow]:
        """:raises Refused: the range cannot be read, by the state of this moment."""
        self._authorization.check(caller, request)
        header = self._headers.field(self._store.revision)
        return header, (yield from self._store.find(request))

    # -- the log ------------------------------------------------------------------------

    def _propose(
        self,
        tag: bytes,
        caller: Caller,
        request: pb.Message,
        done: Callable[[Done], Response],
        cost: int = 0,
        permit: Permit | None = None,
        notes: AuditedCall | None = None,
    ) -> Deferred[Encoded]:
        """Submit a request as :meth:`_submit`; fires with what ``done`` makes of its result."""
        proposal = _Proposal(self._quota, cost, done, permit, notes)
        self._submit(proposal, tag, caller, _known_fields(request))
        return proposal.deferred()

    def _submit(
        self, proposal: _Proposal, tag: bytes, caller: Caller, request: bytes
    ) -> None:
        """
        Put an encoded request into the log; the proposal is told in a later turn.

        :raises Refused: it is refused at once.
        """
        body = field(tag, request) + caller.entry_field()
        self._quota.check(proposal.cost)
        if len(body) > self._request_bytes_max:
            raise Refused(refusals.REQUEST_TOO_LARGE)
        try:
            self._member.propose_for(proposal, "v3", body, caller.apply_observer())
        except (RequestError, Unavailable) as error:
            raise _refused(error) from None
        self._quota.reserve(proposal.cost)

    def _put_done(self, result: Done) -> Encoded:
        put = cast(Put, result.value)
        return put_response(self._headers.field(result.revision), put)

    def _deleted(self, caller: Caller, result: Done) -> Response:
        deleted = cast(Deleted, result.value)
        header = self._headers.field(result.revision)
        steps = delete_response(header, deleted)
        return self._responses.make(caller, 0, lambda: steps)

    def _propose_txn(self, caller: Caller, request: pb.TxnRequest) -> Deferred[Encoded]:
        """Carry out a transaction through the log."""
        done = partial(self._txn_done, caller)
        cost = partial(txn_cost, request, self._store)
        propose = partial(self._propose, _TXN, caller, request, done)
        if self._store.weigh(request) > LOOKS_MAX or any(
            put.ignore_value for put in puts_in(request)
        ):
            return self._propose_alone(caller, cost, propose)
        return propose(cost())

    def _propose_alone(
        self,
        caller: Caller,
        cost: Callable[[], int],
        propose: Callable[[int, Permit], Deferred[Encoded]],
    ) -> Deferred[Encoded]:
        """
        Propose a request that costs much more than its own bytes: one at a time.

        While one looks at many keys no member applies anything else; so what others write
        comes between. One that copies values finds in the store what those before it took.
        """

        def begin(permit: Permit) -> Deferred[Encoded]:
            try:
                return propose(cost(), permit)
            except Exception:
                permit.end()
                raise

        asking = self._alone.ask(caller.client.address, 1)
        asking.addTimeout(
            self._member.request_timeout_seconds, self._clock, _not_in_time
        )
        return asking.addCallback(begin)

    def _txn_done(self, caller: Caller, result: Done) -> Response:
        txn = cast(TxnResult, result.value)
        if txn.succeeded and all(_is_plain_put(each) for each in txn.results):
            header = self._headers.field(result.revision)
            return plain_puts_response(header, result.revision, len(txn.results))
        # All ranges hold their revisions from now on, however long the first range takes.
        store, selected = self._store, _selections(txn)
        findings = [store.find(each.request, each.view) for each in selected]
        size = sum([store.size_of(each.request) for each in selected])
        steps = self._txn_response(result.revision, txn, iter(findings))
        made = self._responses.make(caller, size, lambda: steps)
        if not (selected and isinstance(made, Deferred)):
            return made
        oldest = min([selection.view.revision for selection in selected])
        written = result.revision if txn.has_changes else 0
        error = refusals.after_write(
            written, _TOO_SLOW if written else refusals.COMPACTED
        )
        return self._pinned.track(made, oldest, error)

    # -- local reads --------------------------------------------------------------------

    def _read(self, answer: Callable[[], T | Deferred[T]]) -> Deferred[T]:
        """Answer once this member has applied all that was committed before now."""
        confirmed = self._member.read_index()
        return confirmed.addCallbacks(lambda _: answer(), refuse)

    def _any_range(self, caller: Caller, request: pb.RangeRequest) -> Response:
        if request.serializable:
            return self._range(caller, request)
        return self._read(partial(self._range, caller, request))

    def _range(self, caller: Caller, request: pb.RangeRequest) -> Response:
        self._authorization.check(caller, request)
        store = self._store
        found = store.find_now(request)
        if found is not None and is_short(found.records):
            header = self._headers.field(store.revision)
            return short_range_response(header, request, found)
        begin = partial(self._range_steps, caller, request)
        track = partial(self._track, request)
        return self._responses.make(caller, store.size_of(request), begin, track)

    def _range_steps(
        self, caller: Caller, request: pb.RangeRequest
    ) -> Generator[None, None, Encoded]:
        header, found = yield from self._find(caller, request)
        return (yield from range_response(header, request, found))

    def _read_txn(self, caller: Caller, request: pb.TxnRequest) -> Response:
        """Carry out a transaction that only reads; a long one in the log, in its turn."""
        self._authorization.check(caller, request)
        result = self._store.read_txn(request)
        if result is None:
            return self._propose_txn(caller, request)
        if isinstance(result, Refusal):
            raise Refused(result)
        return self._txn_done(caller, result)

    def _txn_response(
        self, revision: int, txn: TxnResult, findings: Iterator[_Finding]
    ) -> Generator[None, None, Encoded]:
        own = [
            field(b"\x0a", b"\x18" + varint(each))
            for each in (revision - txn.has_changes, revision)
        ]
        header = self._headers.field(revision)
        written = revision if txn.has_changes else 0
        try:
            made = yield from self._branch(header, own, txn, findings, TXN_BYTES_MAX)
        except Refused as error:
            raise Refused(refusals.after_write(written, error.refusal)) from None
        if isinstance(made, LongMessage):
            return made._replace(written_revision=written)
        return made

    def _branch(
        self,
        header: bytes,
        own: list[bytes],
        result: TxnResult,
        findings: Iterator[_Finding],
        bytes_max: int,
    ) -> Generator[None, None, Encoded]:
        """
        Encode a TxnResponse.

        :param own: headers of operations: before the first change, and from it on.
        :param findings: results of the ranges that are not encoded yet.
        :raises Refused: it gets longer than it may.
        """
        head = header + b"\x10\x01" if result.succeeded else header
        fields: list[Encoded] = [head]
        size = len(head)
        for place, operation in enumerate(result.results):
            changed = place >= result.unchanged
            response: Encoded
            if isinstance(operation, TxnResult):
                inner = yield from self._branch(
                    _EMPTY_HEADER, own, operation, findings, bytes_max - size
                )
                response = nested(b"\x22", inner)
            else:
                response = yield from self._operation(own[changed], operation, findings)
            fields.append(nested(b"\x1a", response))
            size += size_of(fields[-1])
            if size > bytes_max:
                raise Refused(_TOO_LONG)
            if (
                isinstance(operation, TxnResult)
                or place % _STEP_OPERATIONS == _STEP_OPERATIONS - 1
                or size_of(fields[-1]) > PIECE_BYTES
            ):
                yield
        return in_a_row(fields)

    def _operation(
        self,
        header: bytes,
        result: Put | Deleted | Selected,
        findings: Iterator[_Finding],
    ) -> Generator[None, None, Encoded]:
        """Encode a ResponseOp."""
        if isinstance(result, Put):
            before = [] if result.previous is None else [result.previous]
            response = yield from list_response(header, b"\x12", before)
            return nested(b"\x12", response)
        if isinstance(result, Deleted):
            return nested(b"\x1a", (yield from delete_response(header, result)))
        found = yield from next(findings)
        response = yield from range_response(header, result.request, found)
        return nested(b"\x0a", response)

    # -- compaction ---------------------------------------------------------------------

    def compact(
        self, caller: Caller, request: pb.CompactionRequest
    ) -> Deferred[Encoded]:
        """Forget what is older than a revision; ``physical``: answer when it is gone."""
        done = self._compacted_physically if request.physical else self._compacted
        return self._propose(_COMPACTION, caller, request, done)

    def _compacted(self, result: Done) -> Encoded:
        return self._headers.field(result.revision)

    def _compacted_physically(self, result: Done) -> Response:
        return run_in_slices(self._responses.slices, self._forget(result))

    def _forget(self, result: Done) -> Generator[None, None, Encoded]:
        while self._store.has_garbage:
            self._store.forget(FORGOTTEN_MAX)
            yield
        return self._compacted(result)


class _Proposal(PendingResponse):
    """
    A request on its way through the log, and its response on the way back.

    :param cost: bytes that are taken of the quota while the request is on its way, whether its
        client waits or not; as long it keeps the ``permit``.
    :param notes: the audit record of a put, which is notified of a failure. None if
        there is no record, or if it learns of failures from the response.
    """

    def __init__(
        self,
        quota: Quota,
        cost: int,
        done: Callable[[Done], Response],
        permit: Permit | None,
        notes: AuditedCall | None,
    ) -> None:
        super().__init__()
        self._quota: Final = quota
        self.cost: Final = cost
        self._done: Final = done
        self._permit: Final = permit
        self._notes: Final = notes
        self._rendering: Deferred[Encoded] | None = None  # of a long response

    def applied(self, applied: Applied) -> None:
        """See ``ProposalListener``."""
        listener = self._end()
        if listener is None:
            return
        result = applied.value
        if isinstance(result, Refusal):
            self._fail(listener, Refused(result))
            return
        try:
            response = self._done(cast(Done, result))
        except Exception as error:  # noqa: BLE001 -- whoever answers logs a bug of ours
            self._fail(listener, error)
            return
        # Bytes are tested first: most responses are, and the test for a Deferred is slow.
        if isinstance(response, bytes) or not isinstance(response, Deferred):
            listener[0](response)
        else:
            self._rendering = response
            response.addCallbacks(*listener)

    def failed(self, error: KvdError) -> None:
        """See ``ProposalListener``."""
        listener = self._end()
        if listener is not None:
            self._fail(listener, _refused(error))

    def _end(self) -> Listener | None:
        """Give back what the request had on its way; returns the listener, if there is one."""
        self._quota.release(self.cost)
        if self._permit is not None:
            self._permit.end()
        listener, self.listener = self.listener, None
        return listener

    def _fail(self, listener: Listener, error: Exception) -> None:
        if self._notes is not None:
            self._notes.failed(error)
        listener[1](Failure(error))  # type: ignore[no-untyped-call]  # Twisted's

    def cancel(self) -> None:
        """See ``PendingResponse``."""
        super().cancel()
        if self._notes is not None:
            self._notes.failed(CancelledError())
        if self._rendering is not None:
            self._rendering.cancel()


def _known_fields(request: pb.Message) -> bytes:
    """Encode a request without unknown fields: these could mean something to another member."""
    request.DiscardUnknownFields()
    return request.SerializeToString()


def _refused(error: KvdError) -> KvdError:
    refusal = refusal_of(error)
    return error if refusal is None else Refused(refusal)


def _not_in_time(_: object, _seconds: float) -> NoReturn:
    """Refuse a request that was never proposed."""
    raise Refused(refusals.TIMEOUT)


def _is_plain_put(result: OperationResult) -> bool:
    return isinstance(result, Put) and result.previous is None


def _selections(txn: TxnResult) -> list[Selected]:
    """List the results of all ranges of a transaction, in their order."""
    found: list[Selected] = []
    for result in txn.results:
        if isinstance(result, Selected):
            found.append(result)
        elif isinstance(result, TxnResult):
            found += _selections(result)
    return found


def _ranges_of(txn: pb.TxnRequest) -> list[pb.RangeRequest] | None:
    """The operations of a transaction if all of them are ranges, else None."""
    ranges = []
    for operation in operations_of(txn):
        if operation.WhichOneof("request") != "request_range":
            return None
        ranges.append(operation.request_range)
    return ranges
