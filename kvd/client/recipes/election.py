"""Leader election among clients, with observers that follow the current leader."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any, TypeVar

import attrs
from twisted.internet.defer import CancelledError, Deferred

from kvd.client.ownership import Held
from kvd.client.recipes.directory import DirectoryView
from kvd.client.recipes.keys import Tree, list_keys, strip_owner_id
from kvd.client.recipes.lock import FairLock
from kvd.client.stream import Stream
from kvd.client.v2.values import Node
from kvd.client.validation import checked

T = TypeVar("T")


@attrs.frozen
class Leader:
    """
    The leader of an election.

    :ivar name: the name under which it campaigned.
    :ivar token: its fencing token, which is greater than that of every previous leader.

    .. versionadded:: 1.0
    """

    name: str
    token: int


@checked
class Election(FairLock):
    """
    A leader election, with the same parameters and guarantees as a :class:`Lock`.

    Observers see every leader in order, unless they fall behind the retained history
    and skip to the current leader. By the time an observer learns of a leader, that
    leader may already have been replaced.

    .. versionadded:: 1.0
    """

    def campaign(self, name: str) -> Deferred[Held]:
        """
        Wait to become the leader. Cancel the Deferred to withdraw.

        Use ``held.when_lost()`` to detect the loss of leadership, and
        ``held.release()`` to resign.

        :param name: the candidate's name, which observers see.
        """
        return self._acquire(name)

    def lead(
        self, name: str, work: Callable[[Held], Coroutine[Any, Any, T]]
    ) -> Deferred[T]:
        """
        Run a function while this candidate is the leader, until it completes.

        If leadership is lost, the work is canceled. It restarts from the beginning when
        the candidate is elected again.

        ::

            async def work(held):
                ...  # once more from its beginning, if another candidate led meanwhile

            await election.lead("host-1", work)

        :param work: called with the :class:`Held` leadership. The candidacy ends when
            it returns or raises an exception, or when you cancel the Deferred.
        """

        def is_cancelled() -> bool:
            # Check whether the caller has canceled the campaign. Its Deferred is marked
            # as called at once, even while the work function is still cleaning up.
            return leading.called

        leading = Deferred.fromCoroutine(
            self._run_work_while_leader(name, work, is_cancelled)
        )
        return leading

    def leader(self) -> Deferred[Leader | None]:
        """Get the current leader, if there is one, with a linearizable read."""
        nodes = Deferred.fromCoroutine(list_keys(self._client, self._path))
        return nodes.addCallback(partial(_oldest_candidate, self._client))

    def observe(self) -> Observer:
        """Return a stream of leaders, starting with the current one."""
        tree = self._client
        # With the v3 API, candidates' keys can be at any depth under the election's
        # path, so watch all descendants.
        view = DirectoryView(tree, self._path, deep=bool(tree.lease_name))
        return Observer(tree, view)

    async def _run_work_while_leader(
        self,
        name: str,
        work: Callable[[Held], Coroutine[Any, Any, T]],
        is_cancelled: Callable[[], bool],
    ) -> T:
        while True:
            held = await self.campaign(name)
            working = Deferred.fromCoroutine(work(held))
            held.when_lost().addCallback(_cancel_work_on_lost_leadership, working)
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
    A stream of an election's leaders. Created by :meth:`Election.observe`.

    It yields an item whenever the leader changes. None means that there is no leader.

    .. versionadded:: 1.0
    """

    _tree: Tree
    _view: DirectoryView
    _last_leader: list[Leader | None] = attrs.field(factory=list, init=False)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._last_leader!r}>"

    @property
    def is_stale(self) -> bool:
        """True if items may be overdue; see :attr:`kvd.client.v3.Watch.is_stale`."""
        return self._view.is_stale

    def next(self) -> Deferred[Leader | None]:
        """
        Wait for the next change of leader. Only one call may be pending at a time.

        :raises kvd.client.Closed: the observer or its client was closed.
        """
        return Deferred.fromCoroutine(self._next_leader())

    def close(self) -> None:
        """Close the observer. An ``async for`` loop over it exits."""
        self._view.close()

    async def _next_leader(self) -> Leader | None:
        if not self._view.is_started:
            await self._view.load()
        while True:
            leader = _oldest_candidate(self._tree, self._view.nodes.values())
            if [leader] != self._last_leader:
                self._last_leader = [leader]
                return leader
            await self._view.next_change()


def _cancel_work_on_lost_leadership(_: str, working: Deferred[Any]) -> None:
    working.cancel()


def _oldest_candidate(tree: Tree, nodes: Iterable[Node]) -> Leader | None:
    candidates = [node for node in nodes if not node.dir]
    if not candidates:
        return None
    first = min(candidates, key=lambda node: node.created_index)
    return Leader(strip_owner_id(tree, first.value or ""), first.created_index)
