"""Leader election: one candidate leads, and every client can follow who it is."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any, TypeVar

import attrs
from twisted.internet.defer import CancelledError, Deferred

from kvd.client.hold import Held
from kvd.client.recipes.directory import DirectoryView
from kvd.client.recipes.keys import Tree, keys_in, text_of
from kvd.client.recipes.lock import FairLock
from kvd.client.stream import Stream
from kvd.client.values import Node

T = TypeVar("T")


@attrs.frozen
class Leader:
    """
    The leader of an election, by its name and token.

    :ivar name: name that the leader gave.
    :ivar token: greater than that of every leader before.

    .. versionadded:: 1.0
    """

    name: str
    token: int


class Election(FairLock):
    """
    An election: candidates queue for it as for a :class:`Lock`, and the one that holds
    it leads.

    The guarantees are those of a lock. Observers see every leader, in the order in
    which they led, unless history was lost; then they see the present one. An observer
    may learn of a leader after its time is over.

    See :class:`FairLock` for its parameters.

    .. versionadded:: 1.0
    """

    def campaign(self, name: str) -> Deferred[Held]:
        """
        Wait for leadership; ``held.when_lost()`` says when that is over,
        ``held.release()`` resigns. Cancelling gives the candidacy up.

        :param name: the candidate's name, for observers.
        """
        return self._acquire(name)

    # Any, Any: what is sent into a coroutine is not used.
    def lead(
        self, name: str, work: Callable[[Held], Coroutine[Any, Any, T]]
    ) -> Deferred[T]:
        """
        Campaign, work while this candidate leads, and campaign again if the leadership is
        lost, until the work is done.

        ::

            async def work(held):
                ...  # once more from its beginning, if another candidate led meanwhile

            await election.lead("host-1", work)

        :param work: cancelled when ``held.when_lost()`` fires. What it returns or raises by
            itself ends the candidacy, and so does cancelling the Deferred.
        """

        def is_cancelled() -> bool:
            # True from the cancellation on, although the work may still be cleaning up.
            return leading.called

        leading = Deferred.fromCoroutine(self._lead(name, work, is_cancelled))
        return leading

    def leader(self) -> Deferred[Leader | None]:
        """
        Read the present leader, no older than the newest change that any client was
        told of.
        """
        nodes = Deferred.fromCoroutine(keys_in(self._client, self._path))
        return nodes.addCallback(partial(_oldest, self._client))

    def observe(self) -> Observer:
        """Follow the leaders, beginning with the present one."""
        tree = self._client
        # A key with a lease is a candidate's however deep it is.
        view = DirectoryView(tree, self._path, deep=bool(tree.lease_name))
        return Observer(tree, view)

    async def _lead(
        self,
        name: str,
        work: Callable[[Held], Coroutine[Any, Any, T]],
        is_cancelled: Callable[[], bool],
    ) -> T:
        while True:
            held = await self.campaign(name)
            working = Deferred.fromCoroutine(work(held))
            held.when_lost().addCallback(_cancel, working)
            try:
                result = await working
            except Exception as problem:
                is_lost = not held.is_held and not is_cancelled()
                await held.release()
                if not (is_lost and isinstance(problem, CancelledError)):
                    raise
            else:
                await held.release()
                return result


@attrs.define(eq=False, repr=False)
class Observer(Stream[Leader | None]):
    """
    Follows the leaders, each different from the one before: ``async for leader in
    election.observe()``.

    None: there is no leader.

    .. versionadded:: 1.0
    """

    _tree: Tree
    _followed: DirectoryView
    _last_leader: list[Leader | None] = attrs.field(factory=list, init=False)

    def next(self) -> Deferred[Leader | None]:
        """
        Wait for the next leader; one call at a time.

        :raises Closed: the observer or its client was closed.
        """
        return Deferred.fromCoroutine(self._next())

    def close(self) -> None:
        """Close the observer; a loop over it ends."""
        self._followed.close()

    async def _next(self) -> Leader | None:
        if not self._followed.begun:
            await self._followed.begin()
        while True:
            leader = _oldest(self._tree, self._followed.nodes.values())
            if [leader] != self._last_leader:
                self._last_leader = [leader]
                return leader
            await self._followed.change()


def _cancel(_: str, working: Deferred[Any]) -> None:
    working.cancel()


def _oldest(tree: Tree, nodes: Iterable[Node]) -> Leader | None:
    candidates = [each for each in nodes if not each.dir]
    if not candidates:
        return None
    first = min(candidates, key=lambda each: each.created_index)
    return Leader(text_of(tree, first.value or ""), first.created_index)
