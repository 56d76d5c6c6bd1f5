"""
Fences a transaction: the cluster applies it only while some locks are still held.

Checking ``is_held`` before a write is not enough. The write can be delayed until the
next holder has the lock, and the lock's key can be deleted without the holder's
knowledge. Each lock therefore becomes a condition of the write itself::

    the caller's                what is sent
    if A then B                 if owned and A then B else read the locks
    if A then B else C          if owned then (if A then B else C) else read the locks

The reads show whether a lock or the caller's own condition was false. Only the second
form is nested, because nesting counts against the server's ``max-txn-ops``.
"""

from collections.abc import Awaitable, Callable, Sequence

from kvd.client.core.ownership import Held
from kvd.client.errors import LockLost
from kvd.client.v3.messages import Get, Txn, TxnResult, owned


async def send_fenced(
    send: Callable[[Txn], Awaitable[TxnResult]], txn: Txn, locks: Sequence[Held]
) -> TxnResult:
    """
    Send a transaction, of which neither branch runs unless all the locks are held.

    :raises LockLost: one of the locks was lost.
    """
    while locks:
        for held in locks:
            if lost := held.error_if_lost():
                raise lost
        done = await send(_fenced(txn, locks))
        if done.succeeded:
            result: TxnResult = done.results[0] if txn.otherwise else done
            return result
        missing = _missing_locks(locks, done)
        if not missing:
            return TxnResult(False, (), done.revision)
        for held in missing:
            if not await held.was_given_up():
                raise LockLost.of_key(held.key, "the key expired or was deleted")
        # The block did not wait for this write, and its release has overtaken it.
        locks = [held for held in locks if held not in missing]
    return await send(txn)


def _fenced(txn: Txn, locks: Sequence[Held]) -> Txn:
    fence = [owned(held) for held in locks]
    when, then = ((), [txn]) if txn.otherwise else (txn.when, txn.then)
    # A single condition needs no read to show which one was false.
    is_ambiguous = len(fence) + len(when) > 1
    reads = [Get(held.key, keys_only=True) for held in locks if is_ambiguous]
    return Txn(when=[*fence, *when], then=then, otherwise=reads)


def _missing_locks(locks: Sequence[Held], failed: TxnResult) -> Sequence[Held]:
    """Return the locks that made a fenced transaction fail."""
    if not failed.results:
        return locks
    return [
        held
        for held, listing in zip(locks, failed.results, strict=True)
        if [kv.create_revision for kv in listing] != [held.token]
    ]
