"""Distributed barriers: a simple barrier and a reusable double barrier."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial

import attrs
from twisted.internet.defer import Deferred

from kvd.client.ownership import Held, with_cleanup
from kvd.client.recipes.directory import DirectoryView
from kvd.client.recipes.keys import Tree, v2_style_key_api, wait_for_change
from kvd.client.recipes.lock import WaiterKey, WaitQueueRecipe
from kvd.client.recipes.register import (
    ABSENT,
    AmbiguousWrite,
    CompareAndSwapRegister,
    KeyState,
)
from kvd.client.recipes.renewed_key import KeyLost, random_unique_string
from kvd.client.timeouts import report_contention
from kvd.client.v2.values import Node
from kvd.client.validation import checked

_BLOCKED = "blocked"
_OPEN = "open"


@checked
@attrs.define(eq=False, repr=False)
class Barrier:
    """
    A barrier that makes processes wait until it is released.

    It is stored in one key, and is open if the key does not exist. Guarantees:

    * A process that starts waiting after ``block()`` has completed does not pass until
      ``release()`` is called.
    * A release lets all waiting processes pass, even if the barrier is blocked again
      immediately. Only a process that has fallen behind the retained history can miss
      such a brief release.
    * A delayed block or release cannot take effect after a later one has completed,
      because each is a compare-and-swap.

    The barrier stays blocked if the process that blocked it crashes. Any process can
    release it. Do not delete the key during the first ``block()``.

    :param key: a key that is used only by this barrier.
    :param unique: generates unique strings.

    .. versionadded:: 1.0
    """

    _client: Tree = attrs.field(converter=v2_style_key_api)
    _key: str
    _unique: Callable[[], str] = attrs.field(default=random_unique_string, kw_only=True)
    _register: CompareAndSwapRegister = attrs.field(init=False)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._key!r}>"

    def __attrs_post_init__(self) -> None:
        self._register = CompareAndSwapRegister(self._client, self._key)

    def block(self) -> Deferred[None]:
        """Block the barrier, retrying until that succeeds."""
        return Deferred.fromCoroutine(self._set_state(_BLOCKED))

    def release(self) -> Deferred[None]:
        """Open the barrier, retrying until that succeeds."""
        return Deferred.fromCoroutine(self._set_state(_OPEN))

    def is_blocked(self) -> Deferred[bool]:
        """Check with a linearizable read whether the barrier is blocked."""
        return Deferred.fromCoroutine(self._is_blocked())

    def wait(self) -> Deferred[None]:
        """Wait until the barrier is open. Cancel the Deferred to stop waiting."""
        return Deferred.fromCoroutine(self._wait_until_open())

    async def _set_state(self, wanted: str) -> None:
        """
        Set the barrier's key to blocked or open, even if it already has that state.

        A redundant write is useful because it changes the key's modified index. Any
        older compare-and-swap that is still in flight then fails.
        """
        while True:
            seen = await self._register.read()
            try:
                written = await self._register.compare_and_swap(
                    seen, f"{wanted} {self._unique()}"
                )
            except AmbiguousWrite:
                # The write's outcome is unknown, and another client has changed the
                # barrier since. Write the wanted state again.
                continue
            if written is not None:
                return

    async def _is_blocked(self) -> bool:
        return _value_means_blocked((await self._register.read()).value)

    async def _wait_until_open(self) -> None:
        seen = await self._register.read()
        if _value_means_blocked(seen.value):
            report_contention(f"the barrier {self._key!r} is blocked")
            await wait_for_change(
                self._client.watch(self._key, after_index=seen.etcd_index),
                lambda change: (
                    change.node is None or not _value_means_blocked(change.node.value)
                ),
            )


def _value_means_blocked(value: str | None) -> bool:
    """Return True if the key's value means blocked. Any other value means open."""
    return (value or "").partition(" ")[0] == _BLOCKED


def _round_participants(node: Node | None) -> frozenset[str]:
    """Return the names of the last group of clients to pass the double barrier."""
    return frozenset((node.value or "").split()[1:] if node else ())


@attrs.define(eq=False, repr=False)
class Entered(Held):
    """
    A client's participation in a :class:`DoubleBarrier`, from entering to leaving.

    :ivar round: identifies this use of the barrier. It is the same for all clients that
        entered together, and is higher each time.

    .. versionadded:: 1.0
    """

    round: int
    _wait_all_left: Callable[[], Awaitable[None]]

    def leave(self) -> Deferred[None]:
        """
        Leave the barrier, and fire when all participants have left or crashed.

        If you cancel the Deferred, this client still counts as having left.
        """
        return Deferred.fromCoroutine(self._leave_and_wait_for_others())

    async def _leave_and_wait_for_others(self) -> None:
        await self.release()
        await self._wait_all_left()


@checked
@attrs.define(eq=False, repr=False)
class DoubleBarrier(WaitQueueRecipe):
    """
    A reusable barrier that makes ``size`` processes start and finish together.

    Guarantees:

    * ``enter()`` completes when ``size`` processes are waiting at the same time, and
      only for those processes. If one of them crashes at that moment, the others still
      proceed.
    * ``leave()`` completes when every participant has left or has not renewed its key
      for ``ttl`` seconds. If a participant was suspended for that long, its
      ``when_lost()`` fires when it resumes.
    * A process that enters during a round waits for the next round.

    Both methods keep waiting through failures, and do not depend on the event history.

    :param path: a path that is used only by this barrier.
    :param size: the number of participants. Must be the same in all processes.
    :param ttl: the TTL in seconds. Keys are renewed every third of it.
    :param margin_seconds: the allowance for clock skew. Defaults to a tenth of ``ttl``.
    :param unique: generates unique strings without spaces.
    :raises ValueError: ``ttl`` is too short for the margin, or ``size`` is less than 1.

    .. versionadded:: 1.0
    """

    _size: int = attrs.field()

    @_size.validator
    def _validate_barrier_size(self, _: object, size: int) -> None:
        if size < 1:
            raise ValueError("the barrier size must be at least 1")

    def enter(self) -> Deferred[Entered]:
        """
        Enter and wait for the other participants. Cancel the Deferred to withdraw.

        :raises kvd.client.ClientError: an error that cannot be retried, such as a
            denied permission or a closed client.
        """
        directory = f"{self._path}/present"
        return self._wait_in_queue(
            directory, self._unique, self._wait_for_round, self._make_round_handle
        )

    def _make_round_handle(self, waiter: WaiterKey, node: Node) -> Entered:
        left = partial(self._wait_until_all_have_left, _round_participants(node))
        return Entered(waiter, waiter.token, node.modified_index, left)

    async def _wait_for_round(self, waiter: WaiterKey) -> Node:
        """
        Wait until this client may pass, and return the barrier's ``round`` key.

        That key lists the group of clients that passed last. Once they have all left
        and enough new clients are waiting, each new client tries to write the next
        group to it. Exactly one write succeeds.

        :raises KeyLost: this client's key at the barrier no longer exists.
        """
        view = DirectoryView(self._client, self._path, deep=True)
        return await with_cleanup(view.close, self._join_round(waiter, view))

    async def _join_round(self, waiter: WaiterKey, view: DirectoryView) -> Node:
        await view.load()
        while True:
            node = view.nodes.get(f"{self._path}/round")
            participants = _round_participants(node)
            if node is not None and waiter.name in participants:
                return node
            present = self._clients_at_barrier(view.nodes)
            if waiter.name not in present:
                raise KeyLost("this client's barrier key expired or was deleted")
            oldest = present[: self._size]
            is_complete = len(oldest) == self._size and waiter.name in oldest
            if is_complete and participants.isdisjoint(present):
                await self._start_round(node, oldest)
            else:
                report_contention(f"{self._path!r} is waiting for other participants")
            await view.next_change()

    async def _start_round(self, node: Node | None, names: list[str]) -> None:
        seen = ABSENT if node is None else KeyState.from_node(node)
        register = CompareAndSwapRegister(self._client, f"{self._path}/round")
        # It does not matter whether this write to the barrier's ``round`` key was
        # applied, because the caller reads that key next.
        with suppress(AmbiguousWrite):
            await register.compare_and_swap(seen, " ".join([self._unique(), *names]))

    async def _wait_until_all_have_left(self, participants: frozenset[str]) -> None:
        """Wait until all clients that entered the barrier together have left it."""
        await DirectoryView(self._client, self._path, deep=True).wait_for(
            lambda nodes: (
                participants.isdisjoint(self._clients_at_barrier(nodes)) or None
            ),
            f"other participants have not left {self._path!r}",
        )

    def _clients_at_barrier(self, nodes: Mapping[str, Node]) -> list[str]:
        """Return the names of the clients that are at the barrier, oldest first."""
        directory = f"{self._path}/present/"
        found = [node for key, node in nodes.items() if key.startswith(directory)]
        found.sort(key=lambda node: node.created_index)
        return [node.name for node in found]
