"""Helpers for v3 services whose methods are coroutines."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeAlias, cast

from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import Caller, Encoded, UnaryHandler, build_rpc_table
from kvd.frontend.v3.failures import raise_as_rpc_error
from kvd.replica.node.node import Node
from kvd.store.mvcc.messages import Message, Request
from kvd.store.mvcc.results import ApplyResult
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected

# The request is typed as Any because each handler takes its own message class.
CoroutineCall: TypeAlias = Callable[[Caller, Any], Coroutine[Any, Any, Encoded]]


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


async def propose(member: Node, caller: Caller, request: Request) -> ApplyResult:
    """
    Propose a request to Raft on behalf of a caller, and wait until it is applied.

    :raises RequestRejected: the state machine rejected the request.
    """
    # Drop unknown protobuf fields. A member running a newer release might act on them,
    # and its state would diverge.
    request.DiscardUnknownFields()
    body = request.SerializeToString() + caller.encode_user_field()
    applied = await member.propose("v3", body, caller.audit_observer())
    if isinstance(applied.value, ApplyResult):
        return applied.value
    raise RequestRejected(cast(Rejection, applied.value))
