"""Calls that are answered by coroutines, most of them through the log."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeAlias, cast

from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import Caller, Encoded, UnaryHandler, service_rpcs
from kvd.frontend.v3.failures import raise_as_rpc_error
from kvd.replica.node.node import Node
from kvd.store.mvcc.messages import Message, Request
from kvd.store.mvcc.results import ApplyResult
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected

# The request is a message of the method's class; each function says which.
CoroutineCall: TypeAlias = Callable[[Caller, Any], Coroutine[Any, Any, Encoded]]


def coroutine_handler(function: CoroutineCall) -> UnaryHandler:
    """Make a call's function of a coroutine function; other errors become refusals."""

    def handle(caller: Caller, request: Message) -> Deferred[Encoded]:
        return Deferred.fromCoroutine(function(caller, request)).addErrback(
            raise_as_rpc_error
        )

    return handle


coroutine_rpcs: Final = partial(service_rpcs, adapt=coroutine_handler)
"""Makes the methods of a service that answers with coroutines."""


async def propose(member: Node, caller: Caller, request: Request) -> ApplyResult:
    """
    Have a request carried out in the name of its caller.

    :raises Refused: it was refused.
    """
    # Fields that this release does not know could mean something to another member.
    request.DiscardUnknownFields()
    body = request.SerializeToString() + caller.requester_field()
    applied = await member.propose("v3", body, caller.apply_observer())
    if isinstance(applied.value, ApplyResult):
        return applied.value
    raise RequestRejected(cast(Rejection, applied.value))
