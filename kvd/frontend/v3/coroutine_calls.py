"""Helpers for v3 services whose methods are coroutines."""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, cast

from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import (
    Caller,
    Encoded,
    Rpc,
    Rpcs,
    UnaryHandler,
    build_rpc_table,
)
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.failures import raise_as_rpc_error
from kvd.frontend.v3.quota_costs import entry_cost
from kvd.frontend.writes import Proposer
from kvd.store.mvcc.results import ApplyResult, WriteResult
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected
from kvd.store.protobuf.messages import ENTRY_KINDS, METHODS, Message, Request

# The request is typed as Any because each handler takes its own message class.
type CoroutineCall = Callable[[Caller, Any], Coroutine[Any, Any, Encoded]]


def coroutine_handler(function: CoroutineCall) -> UnaryHandler:
    """
    Adapt a coroutine function to a unary handler, converting errors to RPC errors.
    """

    def handle(caller: Caller, request: Message) -> Deferred[Encoded]:
        return Deferred.fromCoroutine(function(caller, request)).addErrback(
            raise_as_rpc_error
        )

    return handle


coroutine_rpcs: Final = partial(build_rpc_table, adapt=coroutine_handler)
"""Builds the RPC table of a service whose unary methods are coroutines."""


async def propose(
    proposer: Proposer, caller: Caller, request: Message, cost: int | None = None
) -> ApplyResult:
    """
    Propose a request to Raft on behalf of a caller, and wait until it is applied.

    :param request: a message that ``kvdpb.Request`` has a field for.
    :param cost: the bytes of quota to reserve, or None to go by the request's size.
    :raises RequestRejected: the state machine rejected the request.
    :raises Unavailable: the request exceeds the quota, or was not committed in time.
    """
    # Drop unknown protobuf fields. A member running a newer release might act on them,
    # and its state would diverge.
    request.DiscardUnknownFields()
    fields: dict[str, Any] = {ENTRY_KINDS[type(request)]: request}
    body = Request(**fields).SerializeToString() + caller.encode_user_field()
    if cost is None:
        cost = entry_cost(request)
    applied = await proposer.write(
        "v3", body, cost, caller.audit_observer(), caller.timing
    )
    if isinstance(applied.value, ApplyResult):
        return applied.value
    raise RequestRejected(cast(Rejection, applied.value))


async def serve_write(
    context: ServiceContext,
    caller: Caller,
    request: Message,
    cost: int | None = None,
) -> Encoded:
    """Call :func:`propose`, and respond with what the state machine returns."""
    done = await propose(context.proposer, caller, request, cost)
    fields = done.value.response if isinstance(done.value, WriteResult) else b""
    return context.headers.encode_header_field(done.revision) + fields


def with_default_handlers(rpcs: Rpcs, context: ServiceContext) -> Rpcs:
    """Add :func:`serve_write` for each writing method that ``rpcs`` lacks."""
    handler = coroutine_handler(partial(serve_write, context))
    defaults = {
        path: Rpc(path, unary=handler)
        for path, method in METHODS.items()
        if path not in rpcs and method.request in ENTRY_KINDS
    }
    return {**rpcs, **defaults}
