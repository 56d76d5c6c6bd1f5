"""The KV service: ranges, puts, deletions, transactions and compactions."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from kvd.errors import KvdError, RequestError, Unavailable
from kvd.frontend.v3.authorization import Authorization
from kvd.frontend.v3.calls import (
    CHUNK_BYTES,
    Caller,
    Encoded,
    PendingRpc,
    ResponseCallbacks,
    ResponseOutlet,
    UnaryResult,
    encoded_size,
)
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.failures import raise_as_rpc_error, translate_error
from kvd.frontend.v3.key_responses import (
    SHORT_BYTES,
    concatenate_fields,
    delete_response,
    encode_message_field,
    encode_nested_response,
    is_small_response,
    put_only_txn_response,
    put_response,
    range_response,
    repeated_field_response,
    small_range_response,
)
from kvd.frontend.v3.key_validation import (
    check_delete,
    check_put,
    check_range,
    check_txn,
)
from kvd.frontend.v3.long_responses import AutoReleasedMemory
from kvd.frontend.v3.pinned_reads import RevisionPinningReads
from kvd.frontend.v3.quota import Quota, put_cost, put_list_cost, txn_cost
from kvd.frontend.v3.range_streams import RangeStream
from kvd.net.admission.apply_budget import APPLY_BUDGET_SECONDS, ProposalPermit
from kvd.net.admission.memory_ledger import SMALL_BYTES
from kvd.replica.node.interfaces import AppliedResult
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.machine import iter_txn_puts, txn_operations
from kvd.store.mvcc.put_fast_path import parse_put_txn
from kvd.store.mvcc.ranges import ITEM_BYTES, RangeResult
from kvd.store.mvcc.records import varint
from kvd.store.mvcc.results import (
    ApplyResult,
    DeleteResult,
    OperationResult,
    PendingRange,
    PutResult,
    TxnResult,
)
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status
from kvd.store.mvcc.store import GC_STEP_CHANGES

if TYPE_CHECKING:
    from kvd.frontend.v3.audit import AuditedCall

T = TypeVar("T")
_ResponseResult: TypeAlias = Encoded | Deferred[Encoded]
_RangeSteps: TypeAlias = Generator[None, None, RangeResult]
# A range result, with the response header from the time of the read.
_RangeWithHeader: TypeAlias = tuple[bytes, RangeResult]
# Protobuf tags of the fields of ``kvdpb.Request``, the body of a log entry.
_PUT, _DELETE, _TXN, _COMPACTION = b"\x0a", b"\x12", b"\x1a", b"\x22"
# As in etcd, the response of a nested transaction has an empty header.
_EMPTY_HEADER: Final = b"\x0a\x00"
# Maximum number of transaction operations that are encoded before yielding to the
# reactor.
_STEP_OPERATIONS: Final = 64
_OPERATION_BYTES: Final = 1 << 10
"""
Approximate memory that one transaction operation or its result uses. Large results are
not counted, because they share their records with the store.
"""

_BUSY_CONNECTION_BYTES: Final = 256 << 10

# A lower bound for the time that a transaction needs to examine one key.
_KEY_SECONDS: Final = 0.000_001
_BYTE_SECONDS: Final = 1e-9  # the time to copy a byte of a value into new memory
_CHEAP_TXN_KEYS_MAX: Final = 1000
# Maximum numbers of slow transactions, and of ``ignore_value`` puts, in flight.
_SLOW_TXNS_MAX: Final = 16
_COPIES_MAX: Final = 128.0

TXN_BYTES_MAX: Final = 512 << 20
"""
Maximum size of a transaction's response, which could otherwise list every key a
thousand times.
"""

_TOO_LONG: Final = Rejection(
    Status.RESOURCE_EXHAUSTED,
    f"the transaction's response is larger than {TXN_BYTES_MAX} bytes",
)
# This message deliberately differs from etcd's "revision has been compacted" error.
# Clients match on that text, and would retry a write that has already been applied.
_TOO_SLOW: Final = Rejection(
    Status.UNKNOWN, "the revision that it reads was compacted in the meantime"
)


class Keys:
    """
    Implements the v3 KV service.

    :param authorization: checks permissions after a request has been validated. Reads
        are checked again when they execute, and writes when they are applied.
    """

    def __init__(
        self, context: ServiceContext, quota: Quota, authorization: Authorization
    ) -> None:
        self._member = context.member
        self._store = context.store
        self._headers = context.headers
        self._responses = context.long_responses
        self._context = context
        self._scheduler = context.scheduler
        self._apply_budget = context.admission.apply_budget
        self._pinned = RevisionPinningReads(
            context.store, context.clock, context.config
        )
        self._operations_max = context.config.max_txn_ops
        self._request_bytes_max = context.config.max_request_bytes
        self._quota = quota
        self._authorization = authorization

    # -- methods -----------------------------------------------------------------------

    def range(self, caller: Caller, request: pb.RangeRequest) -> UnaryResult:
        """Serve a linearizable or serializable range request."""
        check_range(request)
        return self._authorization.call_if_permitted(
            caller, request, self._dispatch_range
        )

    def put(self, caller: Caller, request: pb.PutRequest) -> UnaryResult:
        """Serve a Put request, which sets a key's value through the Raft log."""
        check_put(request)
        return self._authorization.call_if_permitted(caller, request, self._put)

    def _put(self, caller: Caller, request: pb.PutRequest) -> UnaryResult:
        audit_record = caller.audit_record
        if request.ignore_value:
            return self._propose_slow_request(
                self._copy_seconds(1, put_cost(request, self._store)),
                partial(put_cost, request, self._store),
                partial(
                    self._propose,
                    _PUT,
                    caller,
                    request,
                    self._put_response,
                    audit_record=audit_record,
                ),
            )
        cost = put_cost(request, self._store)
        proposal = _Proposal(self._quota, cost, self._put_response, None, audit_record)
        self._submit_proposal(
            proposal, _PUT, caller, _encode_without_unknown_fields(request)
        )
        # From here on, the proposal writes the audit record if it fails. An error
        # raised during submission never reaches it, and is audited by the interceptor.
        if audit_record is not None:
            audit_record.proposal_reports_failure = True
        return proposal

    def delete_range(
        self, caller: Caller, request: pb.DeleteRangeRequest
    ) -> UnaryResult:
        """Serve a DeleteRange request, which deletes keys through the Raft log."""
        check_delete(request)
        return self._authorization.call_if_permitted(caller, request, self._delete)

    def _delete(
        self, caller: Caller, request: pb.DeleteRangeRequest
    ) -> Deferred[Encoded]:
        return self._propose(_DELETE, caller, request, self._delete_response)

    def txn(self, caller: Caller, request: pb.TxnRequest) -> UnaryResult:
        """Execute a transaction. A read-only transaction needs no Raft log entry."""
        encoded = request.SerializeToString()
        # Fast path for a transaction that has only plain puts. It is valid unless it
        # has too many operations or a duplicate key, so full validation can be skipped.
        plain = parse_put_txn(encoded)
        puts = [] if plain is None else plain.puts
        if 0 < len({key for key, _, _ in puts}) == len(puts) <= self._operations_max:
            put_all = partial(self._propose_put_only_txn, encoded, put_list_cost(puts))
            return self._authorization.call_if_permitted(caller, request, put_all)
        operations = check_txn(request, operations_max=self._operations_max)
        txn = partial(self._txn, operations * _OPERATION_BYTES)
        return self._authorization.call_if_permitted(caller, request, txn)

    def _propose_put_only_txn(
        self, encoded: bytes, cost: int, caller: Caller, _request: pb.TxnRequest
    ) -> UnaryResult:
        proposal = _Proposal(self._quota, cost, self._txn_response, None, None)
        self._submit_proposal(proposal, _TXN, caller, encoded)
        return proposal

    def _txn(
        self, size: int, caller: Caller, request: pb.TxnRequest
    ) -> _ResponseResult:
        """
        Execute a validated transaction: locally if it is read-only, else through Raft.

        :param size: the memory that the parsed request takes.
        """
        ranges = _ranges_if_read_only(request)
        if ranges is None:
            return self._propose_txn(size, caller, request)
        read = partial(self._serve_read_only_txn, size, caller, request, ranges)
        # etcd sends nested transactions through Raft, so they are always linearizable.
        if all(item.serializable for item in ranges) and not _nested_txns(request):
            result = read()
        else:
            result = self._read_linearizably(read)
        if isinstance(result, Deferred):
            return self._responses.reserve_memory_until(size, result)
        return result

    def range_stream(self, caller: Caller, outlet: ResponseOutlet) -> RangeStream:
        """Open a RangeStream call, which returns a range in several responses."""
        return RangeStream(
            outlet,
            find=partial(self._evaluate_streamed_range, caller),
            scheduler=self._scheduler,
            chunk_bytes=self._request_bytes_max,
        )

    def _evaluate_streamed_range(
        self, caller: Caller, request: pb.RangeRequest
    ) -> Deferred[tuple[_RangeWithHeader, AutoReleasedMemory]]:
        if request.serializable:
            return self._evaluate_range_within_budget(caller, request)
        return self._read_linearizably(
            partial(self._evaluate_range_within_budget, caller, request)
        )

    def _evaluate_range_within_budget(
        self, caller: Caller, request: pb.RangeRequest
    ) -> Deferred[tuple[_RangeWithHeader, AutoReleasedMemory]]:
        size = self._estimate_result_bytes([request])
        begin = partial(self._evaluate_range, caller, request)
        return self._responses.evaluate_within_budget(
            size, begin, partial(self._abort_if_blocking_compaction, [request])
        )

    def _abort_if_blocking_compaction(
        self, ranges: list[pb.RangeRequest], result: Deferred[T]
    ) -> Deferred[T]:
        """
        Track a read in progress, so that it is aborted if it holds up a compaction.
        """
        revisions = [request.revision for request in ranges if request.revision > 0]
        oldest = min([*revisions, self._store.revision])
        return self._pinned.track(result, oldest, rpc_errors.COMPACTED)

    def _evaluate_range(
        self, caller: Caller, request: pb.RangeRequest
    ) -> Generator[None, None, _RangeWithHeader]:
        """
        Check permissions and evaluate a range against the current state, in steps.

        :raises RequestRejected: permission is denied, or the revision is unavailable.
        """
        self._authorization.check(caller, request)
        header = self._headers.encode_header_field(self._store.revision)
        return header, (yield from self._store.evaluate_range(request))

    # -- Proposals ---------------------------------------------------------------------

    def _propose(
        self,
        tag: bytes,
        caller: Caller,
        request: pb.Message,
        done: Callable[[ApplyResult], _ResponseResult],
        cost: int = 0,
        permit: ProposalPermit | None = None,
        audit_record: AuditedCall | None = None,
    ) -> Deferred[Encoded]:
        """
        Propose a request to Raft, and pass its applied result to ``done``.

        :returns: a Deferred that fires with the return value of ``done``.
        """
        proposal = _Proposal(self._quota, cost, done, permit, audit_record)
        self._submit_proposal(
            proposal, tag, caller, _encode_without_unknown_fields(request)
        )
        return proposal.as_deferred()

    def _submit_proposal(
        self, proposal: _Proposal, tag: bytes, caller: Caller, request: bytes
    ) -> None:
        """
        Submit an encoded request to Raft. ``proposal`` receives the outcome later.

        :raises RequestRejected: the request is too large, exceeds the quota, or cannot
            be proposed.
        """
        body = encode_message_field(tag, request) + caller.encode_user_field()
        self._quota.check(proposal.cost)
        if len(body) > self._request_bytes_max:
            raise RequestRejected(rpc_errors.REQUEST_TOO_LARGE)
        try:
            self._member.propose_with_listener(
                proposal, "v3", body, caller.audit_observer()
            )
        except (RequestError, Unavailable) as error:
            raise _as_rpc_error(error) from None
        self._quota.reserve(proposal.cost)

    def _put_response(self, result: ApplyResult) -> Encoded:
        put = cast(PutResult, result.value)
        return put_response(self._headers.encode_header_field(result.revision), put)

    def _delete_response(self, result: ApplyResult) -> _ResponseResult:
        deleted = cast(DeleteResult, result.value)
        header = self._headers.encode_header_field(result.revision)
        return self._scheduler.run_generator(delete_response(header, deleted))

    def _propose_txn(
        self, size: int, caller: Caller, request: pb.TxnRequest
    ) -> Deferred[Encoded]:
        """Execute a transaction through the Raft log."""
        cost = partial(txn_cost, request, self._store)
        propose = partial(self._propose, _TXN, caller, request, self._txn_response)
        keys = self._store.txn_cost(request)
        copies = sum([put.ignore_value for put in iter_txn_puts(request)])
        seconds = self._copy_seconds(copies, cost()) if copies else 0.0
        if keys > _CHEAP_TXN_KEYS_MAX or _has_range_comparison(request):
            seconds += max(keys * _KEY_SECONDS, APPLY_BUDGET_SECONDS / _SLOW_TXNS_MAX)
        if seconds:
            return self._propose_slow_request(seconds, cost, propose, size)
        return propose(cost())

    def _copy_seconds(self, copies: int, size: int) -> float:
        """
        Return the share of the apply budget for puts that copy their existing value.

        An earlier write that is still in flight may enlarge the value after the quota
        check. Only as many copies run together as would fit at the largest value size.

        :param size: the bytes that they would copy now.
        """
        fitting = min(self._quota.free_bytes / self._request_bytes_max, _COPIES_MAX)
        share = copies / max(fitting, 1.0)
        return max(APPLY_BUDGET_SECONDS * share, size * _BYTE_SECONDS)

    def _propose_slow_request(
        self,
        least_seconds: float,
        cost: Callable[[], int],
        propose: Callable[[int, ProposalPermit], Deferred[Encoded]],
        size: int = 0,
    ) -> Deferred[Encoded]:
        """
        Propose a request that may be slow to apply, once ``ApplyTimeBudget`` admits it.

        ``ApplyTimeBudget`` limits the expected apply time of the proposals in flight.

        :param least_seconds: a lower bound for the request's apply time.
        :param size: the memory that the request takes while it waits.
        """
        scheduler = self._scheduler
        timing = scheduler.timing

        def propose_with_permit(permit: ProposalPermit) -> Deferred[Encoded]:
            previous, scheduler.timing = scheduler.timing, timing
            try:
                return propose(cost(), permit)
            except Exception:
                permit.release()
                raise
            finally:
                scheduler.timing = previous

        acquiring = self._responses.reserve_memory_until(
            size, self._apply_budget.acquire(least_seconds)
        )
        _StallTimeout(self._context, acquiring).start()
        return acquiring.addCallback(propose_with_permit)

    def _txn_response(self, result: ApplyResult) -> _ResponseResult:
        txn = cast(TxnResult, result.value)
        if txn.succeeded and all(_is_put_without_prev_kv(item) for item in txn.results):
            header = self._headers.encode_header_field(result.revision)
            return put_only_txn_response(header, result.revision, len(txn.results))
        selected = _range_results(txn)
        steps = self._encode_txn(result, self._start_range_reads(selected))
        size = self._estimate_result_bytes([item.request for item in selected])
        size += _OPERATION_BYTES * max(len(txn.results), len(selected))
        written = result.revision if txn.has_changes else 0
        response = self._responses.build(size, lambda: steps, written=written)
        if not (selected and isinstance(response, Deferred)):
            return response
        oldest = min([selection.view.revision for selection in selected])
        error = rpc_errors.unsendable_response_error(
            written, _TOO_SLOW if written else rpc_errors.COMPACTED
        )
        return self._pinned.track(response, oldest, error)

    def _start_range_reads(self, selected: list[PendingRange]) -> Iterator[_RangeSteps]:
        """
        Protect all ranges' revisions from compaction before the first range is read.
        """
        return iter(
            [self._store.evaluate_range(item.request, item.view) for item in selected]
        )

    def _estimate_result_bytes(self, ranges: list[pb.RangeRequest]) -> int:
        """Estimate the memory needed for the result lists of these range requests."""
        estimate = self._store.estimate_range_size
        return ITEM_BYTES * sum([estimate(request) for request in ranges])

    # -- local reads -------------------------------------------------------------------

    def _read_linearizably(self, read: Callable[[], T | Deferred[T]]) -> Deferred[T]:
        """
        Call ``read`` once this member has applied everything committed before now.
        """
        confirmed = self._member.read_index()
        return confirmed.addCallbacks(lambda _: read(), raise_as_rpc_error)

    def _dispatch_range(
        self, caller: Caller, request: pb.RangeRequest
    ) -> _ResponseResult:
        if request.serializable:
            return self._serve_range(caller, request)
        return self._member.read_index().addCallbacks(
            lambda _: self._serve_range(caller, request), raise_as_rpc_error
        )

    def _serve_range(self, caller: Caller, request: pb.RangeRequest) -> _ResponseResult:
        self._authorization.check(caller, request)
        store = self._store
        found = store.evaluate_small_range(request)
        if found is not None:
            header = self._headers.encode_header_field(store.revision)
            copied_max = self._chunking_threshold_bytes()
            if is_small_response(found.records, copied_max):
                return small_range_response(header, request, found)
            # A range that may wait for memory must not retain its records meanwhile.
            if (size := ITEM_BYTES * len(found.records)) <= SMALL_BYTES:
                steps = partial(range_response, header, request, found, copied_max)
                return self._responses.build(size, steps)
        begin = partial(self._serve_range_incrementally, caller, request)
        track = partial(self._abort_if_blocking_compaction, [request])
        return self._responses.build(
            self._estimate_result_bytes([request]), begin, track
        )

    def _serve_range_incrementally(
        self, caller: Caller, request: pb.RangeRequest
    ) -> Generator[None, None, Encoded]:
        header, found = yield from self._evaluate_range(caller, request)
        return (
            yield from range_response(
                header, request, found, self._chunking_threshold_bytes()
            )
        )

    def _chunking_threshold_bytes(self) -> int:
        """Return the size above which a response is encoded in chunks, not at once."""
        # A copy would only wait behind the connection's other unsent responses.
        is_busy = self._scheduler.current_flow.reserved_bytes > _BUSY_CONNECTION_BYTES
        return _OPERATION_BYTES if is_busy else SHORT_BYTES

    def _serve_read_only_txn(
        self,
        size: int,
        caller: Caller,
        request: pb.TxnRequest,
        ranges: list[pb.RangeRequest],
    ) -> _ResponseResult:
        """Execute a read-only transaction locally, without the Raft log."""
        begin = partial(self._evaluate_read_only_txn, caller, request)
        track = partial(self._abort_if_blocking_compaction, ranges)
        return self._responses.build(
            size + self._estimate_result_bytes(ranges), begin, track
        )

    def _evaluate_read_only_txn(
        self, caller: Caller, request: pb.TxnRequest
    ) -> Generator[None, None, Encoded]:
        self._authorization.check(caller, request)
        result = yield from self._store.evaluate_read_only_txn(request)
        selected = _range_results(cast(TxnResult, result.value))
        return (yield from self._encode_txn(result, self._start_range_reads(selected)))

    def _encode_txn(
        self, result: ApplyResult, range_steps: Iterator[_RangeSteps]
    ) -> Generator[None, None, Encoded]:
        revision, txn = result.revision, cast(TxnResult, result.value)
        operation_headers = [
            encode_message_field(b"\x0a", b"\x18" + varint(header_revision))
            for header_revision in (revision - txn.has_changes, revision)
        ]
        header = self._headers.encode_header_field(revision)
        written = revision if txn.has_changes else 0
        try:
            encoded_response = yield from self._encode_txn_branch(
                header, operation_headers, txn, range_steps, TXN_BYTES_MAX
            )
        except RequestRejected as error:
            raise RequestRejected(
                rpc_errors.unsendable_response_error(written, error.rejection)
            ) from None
        return encoded_response

    def _encode_txn_branch(
        self,
        header: bytes,
        operation_headers: list[bytes],
        result: TxnResult,
        range_steps: Iterator[_RangeSteps],
        bytes_max: int,
    ) -> Generator[None, None, Encoded]:
        """
        Encode a TxnResponse.

        :param operation_headers: the headers for operations before the first write, and
            from that write on.
        :param range_steps: the evaluations of the ranges that have not been encoded
            yet.
        :raises RequestRejected: the response exceeds ``bytes_max``.
        """
        prefix = header + b"\x10\x01" if result.succeeded else header
        fields: list[Encoded] = [prefix]
        size = len(prefix)
        is_simple = len(result.results) <= 2 and header != _EMPTY_HEADER
        copied_max = self._chunking_threshold_bytes() if is_simple else _OPERATION_BYTES
        for position, operation in enumerate(result.results):
            changed = position >= result.unchanged
            response: Encoded
            if isinstance(operation, TxnResult):
                inner = yield from self._encode_txn_branch(
                    _EMPTY_HEADER,
                    operation_headers,
                    operation,
                    range_steps,
                    bytes_max - size,
                )
                response = encode_nested_response(b"\x22", inner)
            else:
                response = yield from self._encode_operation(
                    operation_headers[changed], operation, range_steps, copied_max
                )
            fields.append(encode_nested_response(b"\x1a", response))
            size += encoded_size(fields[-1])
            if size > bytes_max:
                raise RequestRejected(_TOO_LONG)
            if (
                isinstance(operation, TxnResult)
                or position % _STEP_OPERATIONS == _STEP_OPERATIONS - 1
                or encoded_size(fields[-1]) > CHUNK_BYTES
            ):
                yield
        return concatenate_fields(fields, self._chunking_threshold_bytes())

    def _encode_operation(
        self,
        header: bytes,
        result: PutResult | DeleteResult | PendingRange,
        range_steps: Iterator[_RangeSteps],
        copied_max: int,
    ) -> Generator[None, None, Encoded]:
        """
        Encode the result of one transaction operation as a ``ResponseOp`` message.
        """
        if isinstance(result, PutResult):
            before = [] if result.previous is None else [result.previous]
            response = yield from repeated_field_response(
                header, b"\x12", before, copied_max=copied_max
            )
            return encode_nested_response(b"\x12", response)
        if isinstance(result, DeleteResult):
            response = yield from delete_response(header, result, copied_max)
            return encode_nested_response(b"\x1a", response)
        found = yield from next(range_steps)
        response = yield from range_response(header, result.request, found, copied_max)
        return encode_nested_response(b"\x0a", response)

    # -- compaction --------------------------------------------------------------------

    def compact(
        self, caller: Caller, request: pb.CompactionRequest
    ) -> Deferred[Encoded]:
        """
        Compact history before a revision. With ``physical``, respond once it is freed.
        """
        done = (
            self._respond_after_physical_compaction
            if request.physical
            else self._compaction_response
        )
        return self._propose(_COMPACTION, caller, request, done)

    def _compaction_response(self, result: ApplyResult) -> Encoded:
        return self._headers.encode_header_field(result.revision)

    def _respond_after_physical_compaction(
        self, result: ApplyResult
    ) -> _ResponseResult:
        return self._scheduler.queue_generator(self._free_compacted_history(result))

    def _free_compacted_history(
        self, result: ApplyResult
    ) -> Generator[None, None, Encoded]:
        while self._store.has_garbage:
            self._store.collect_garbage(GC_STEP_CHANGES)
            yield
        return self._compaction_response(result)


class _Proposal(PendingRpc):
    """
    A KV request in flight through Raft, which delivers the response once it is applied.

    :param cost: bytes of quota that are reserved while the request is in flight, even
        if the client stops waiting. ``permit`` is held for the same time.
    :param audit_record: the audit record of a put, which is notified of a failure. None
        if there is no record, or if it learns of failures from the response.
    """

    def __init__(
        self,
        quota: Quota,
        cost: int,
        done: Callable[[ApplyResult], _ResponseResult],
        permit: ProposalPermit | None,
        audit_record: AuditedCall | None,
    ) -> None:
        super().__init__()
        self._quota: Final = quota
        self.cost: Final = cost
        self._done: Final = done
        self._permit: Final = permit
        self._audit_record: Final = audit_record
        # The pending result while a large response is being encoded; otherwise None.
        self._rendering: Deferred[Encoded] | None = None

    def proposal_applied(self, applied: AppliedResult) -> None:
        """Build the response from the result of the applied proposal."""
        listener = self._release_reservations()
        if listener is None:
            return
        result = applied.value
        if isinstance(result, Rejection):
            self._fail(listener, RequestRejected(result))
            return
        try:
            response = self._done(cast(ApplyResult, result))
        except Exception as error:  # noqa: BLE001 -- the listener logs it
            self._fail(listener, error)
            return
        # Check for an already encoded response first, because it is the common case and
        # the check for a Deferred is slower.
        if isinstance(response, bytes) or not isinstance(response, Deferred):
            listener[0](response)
        else:
            self._rendering = response
            response.addCallbacks(*listener)

    def proposal_failed(self, error: KvdError) -> None:
        """Report the proposal's failure to the client as a v3 error."""
        listener = self._release_reservations()
        if listener is not None:
            self._fail(listener, _as_rpc_error(error))

    def _release_reservations(self) -> ResponseCallbacks | None:
        """
        Release the proposal's storage quota and its apply-time permit.

        :returns: the response callbacks, or None if the client is no longer waiting.
        """
        self._quota.release(self.cost)
        if self._permit is not None:
            self._permit.release()
        listener, self.listener = self.listener, None
        return listener

    def _fail(self, listener: ResponseCallbacks, error: Exception) -> None:
        if self._audit_record is not None:
            self._audit_record.record_failure(error)
        listener[1](Failure(error))  # type: ignore[no-untyped-call]  # untyped

    def cancel(self) -> None:
        """Stop waiting for the result. The proposal may still be applied."""
        super().cancel()
        if self._audit_record is not None:
            self._audit_record.record_failure(CancelledError())
        if self._rendering is not None:
            self._rendering.cancel()


def _encode_without_unknown_fields(request: pb.Message) -> bytes:
    """
    Encode a request for the Raft log, dropping unknown protobuf fields.

    A member running a newer release might otherwise act on them.
    """
    request.DiscardUnknownFields()
    return request.SerializeToString()


def _as_rpc_error(error: KvdError) -> KvdError:
    rejection = translate_error(error)
    return error if rejection is None else RequestRejected(rejection)


class _StallTimeout:
    """
    Fails a request that waits to be proposed, if no entry is applied for a whole
    request timeout. A long queue that advances is not an error.
    """

    _timer: IDelayedCall

    def __init__(self, context: ServiceContext, wait: Deferred[ProposalPermit]) -> None:
        self._context: Final = context
        self._wait: Final = wait

    def start(self) -> None:
        self._check_progress(-1)
        self._wait.addBoth(self._on_wait_ended)

    def _check_progress(self, previous_index: int) -> None:
        member = self._context.member
        if member.applied_index == previous_index:
            self._wait.cancel()
        else:
            self._timer = self._context.clock.callLater(
                member.request_timeout_seconds,
                self._check_progress,
                member.applied_index,
            )

    def _on_wait_ended(self, result: object) -> object:
        if not self._timer.active():
            raise RequestRejected(rpc_errors.TIMEOUT)
        self._timer.cancel()
        return result


def _is_put_without_prev_kv(result: OperationResult) -> bool:
    return isinstance(result, PutResult) and result.previous is None


def _range_results(txn: TxnResult) -> list[PendingRange]:
    """List the results of all ranges in a transaction, in order."""
    found: list[PendingRange] = []
    for result in txn.results:
        if isinstance(result, PendingRange):
            found.append(result)
        elif isinstance(result, TxnResult):
            found += _range_results(result)
    return found


def _ranges_if_read_only(txn: pb.TxnRequest) -> list[pb.RangeRequest] | None:
    """Return all ranges in a transaction, or None if it has any other operation."""
    ranges: list[pb.RangeRequest] = []
    for operation in txn_operations(txn):
        kind = operation.WhichOneof("request")
        if kind == "request_range":
            ranges.append(operation.request_range)
            continue
        nested = (
            _ranges_if_read_only(operation.request_txn)
            if kind == "request_txn"
            else None
        )
        if nested is None:
            return None
        ranges += nested
    return ranges


def _nested_txns(txn: pb.TxnRequest) -> list[pb.TxnRequest]:
    operations = txn_operations(txn)
    return [item.request_txn for item in operations if item.HasField("request_txn")]


def _has_range_comparison(txn: pb.TxnRequest) -> bool:
    """Return whether a transaction, or one inside it, compares a range of keys."""
    if any(compare.range_end for compare in txn.compare[:]):
        return True
    return any(map(_has_range_comparison, _nested_txns(txn)))
