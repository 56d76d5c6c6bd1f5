"""The semaphore and the read-write lock, whose holders share a lock's wait queue."""

import attrs

from kvd.client import v3
from kvd.client.errors import ClientError
from kvd.client.recipes.keys import relative_name
from kvd.client.recipes.leased_key import LeasedKey
from kvd.client.recipes.lock import READERS, SLOT_PREFIX, Group, Lock, ranges_around
from kvd.client.validation import checked


class LimitMismatch(ClientError):
    """Another client holds or waits for the semaphore with a different limit."""


class ReadLock(Lock):
    """
    The shared side of a read-write lock, with the parameters of a :class:`Lock`.

    Any number of readers hold it together, but never with a :class:`WriteLock` of the
    same path. A reader waits for the writers that arrived before it, so neither side
    starves. It cannot be upgraded, and acquiring it twice can deadlock with a writer.

    A reader's token is greater than that of every previous writer. Create a separate
    object for each concurrent ``async with`` block.
    """

    @property
    def _group(self) -> Group:
        return READERS


class WriteLock(Lock):
    """
    The exclusive side of a read-write lock; see :class:`ReadLock`.

    It is an ordinary :class:`Lock`, so ``kvctl lock`` and ``etcdctl lock`` are writers
    too. Its token is greater than that of every previous reader and writer.
    """


@checked
@attrs.define(eq=False, repr=False)
class Semaphore(Lock):
    """
    A fair :class:`Lock` that up to ``limit`` clients can hold at the same time.

    Tokens are unique and increase in arrival order, so a lower token can still be
    valid. Create a separate object for each concurrent ``async with`` block.

    :param limit: the maximum number of holders, at least 1. Acquiring fails with
        :class:`LimitMismatch` while a holder or waiter uses another limit.
    :raises ValueError: the limit is less than 1.
    """

    _limit: int = attrs.field(alias="limit")

    @_limit.validator
    def _check_limit(self, _: object, limit: int) -> None:
        if limit < 1:
            raise ValueError(f"limit must be at least 1, not {limit}")

    @property
    def _group(self) -> Group:
        return Group(f"{SLOT_PREFIX}{self._limit}-", self._limit)

    async def _join(self, key: LeasedKey, txn: v3.Txn) -> v3.TxnResult:
        """Join the wait queue, unless it has a key with another limit."""
        start = f"{self._path}/"
        others = ranges_around(start + self._group.prefix, start + SLOT_PREFIX)
        done = await key.write(
            v3.Txn(
                when=[*txn.when, *map(v3.absent, others)],
                then=txn.then,
                otherwise=[v3.Get(keys, limit=1) for keys in others],
            )
        )
        if not done and (found := [kv for listing in done.results for kv in listing]):
            theirs = Group.of_key(relative_name(found[0], start)).holders_max
            raise LimitMismatch(
                f"the semaphore {self._path!r} is in use with the limit {theirs}, not "
                f"{self._limit} (see the key {found[0].name!r}); give all clients the "
                "same limit, or use another path"
            )
        return done
