"""Barriers: clients wait at one until it is released, or enter and leave one together."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import attrs
from twisted.internet.defer import Deferred

from kvd.client.hold import Held, closing
from kvd.client.recipes.directory import DirectoryView
from kvd.client.recipes.keys import Tree, first_change, tree_of
from kvd.client.recipes.lock import Ticket, TicketedDirectory
from kvd.client.recipes.register import ABSENT, AmbiguousWrite, Register, Seen
from kvd.client.recipes.renewed_key import Gone, unique_text
from kvd.client.values import Node

_BLOCKED = "blocked"
_OPEN = "open"


@attrs.define(eq=False, repr=False)
class Barrier:
    """
    A barrier: one key that says whether it is blocked; without the key it is open.

    Guarantees:

    * A program that begins to wait after ``block()`` has fired does not pass before a
      call of ``release()``.
    * All waiting programs pass once it is released, through failures, and even if it is
      blocked again at once. Only a program that is a thousand events behind, which is
      how far members' history goes back, may miss such a short release, and waits on.
    * A block or a release whose answer was lost cannot come to pass after another one
      that has fired: each writes, and is compared with what it found.

    It stays blocked when the program that blocked it dies; any program may release it.
    The key must not be removed during the first ``block()``.

    :param key: a key of the barrier's own.
    :param unique: makes unique texts.

    .. versionadded:: 1.0
    """

    _client: Tree = attrs.field(converter=tree_of)
    _key: str
    _unique: Callable[[], str] = attrs.field(default=unique_text, kw_only=True)
    _register: Register = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._register = Register(self._client, self._key)

    def block(self) -> Deferred[None]:
        """Block the barrier, through failures; fires when it is blocked."""
        return Deferred.fromCoroutine(self._become(_BLOCKED))

    def release(self) -> Deferred[None]:
        """Open the barrier, through failures; fires when it is open."""
        return Deferred.fromCoroutine(self._become(_OPEN))

    def is_blocked(self) -> Deferred[bool]:
        """
        Fires with True if the barrier is blocked, no older than the newest change that
        any client was told of.
        """
        return Deferred.fromCoroutine(self._is_blocked())

    def wait(self) -> Deferred[None]:
        """Wait until the barrier is open; cancelling stops waiting."""
        return Deferred.fromCoroutine(self._wait())

    async def _become(self, wanted: str) -> None:
        """
        Write the state, even if it is that already: a write of another client that is
        still under way, compared with the state before, then fails.
        """
        while True:
            seen = await self._register.read()
            try:
                made = await self._register.change(seen, f"{wanted} {self._unique()}")
            except AmbiguousWrite:
                continue  # another client came after it, and may have changed it back
            if made is not None:
                return

    async def _is_blocked(self) -> bool:
        return _blocks((await self._register.read()).value)

    async def _wait(self) -> None:
        seen = await self._register.read()
        if _blocks(seen.value):
            await first_change(
                self._client.watch(self._key, after_index=seen.etcd_index),
                lambda change: change.node is None or not _blocks(change.node.value),
            )


def _blocks(value: str | None) -> bool:
    """True if this value of the barrier's key blocks it; none, or any other's, means open."""
    return (value or "").partition(" ")[0] == _BLOCKED


def _passing(node: Node | None) -> frozenset[str]:
    """
    The names of the clients that pass the barrier together, as the key of their round has them.
    """
    return frozenset((node.value or "").split()[1:] if node else ())


@attrs.define(eq=False, repr=False)
class Entered(Held):
    """
    A client's place among those that entered together.

    :ivar round: number of the round, the same for all of them, and greater than that of all
        who entered before.

    .. versionadded:: 1.0
    """

    round: int
    _all_left: Callable[[], Awaitable[None]]

    def leave(self) -> Deferred[None]:
        """
        Leave the barrier; fires when all that entered together have left, or have died.

        Waits through failures; after cancelling it the client has left all the same.
        """
        return Deferred.fromCoroutine(self._leave())

    async def _leave(self) -> None:
        await self.release()
        await self._all_left()


@attrs.define(eq=False, repr=False)
class DoubleBarrier(TicketedDirectory):
    """
    A double barrier: no client goes on before ``size`` have entered, and none before
    all of those have left. Then it can be used again.

    Guarantees:

    * ``enter()`` fires for ``size`` programs, all of which were there at one moment,
      and for these only; or for fewer, if some of them die or are suspended before they
      learn of it.
    * ``leave()`` fires when each of them has left, or has not refreshed its key for
      ``ttl`` seconds. A program that is suspended for so long counts as gone; its
      ``entered.when_lost()`` fires when it runs again.
    * A program that enters while others have not left yet waits for the next round.

    Both wait through failures. It depends on what is there and not on what happened, so
    nothing is missed when history is lost.

    :param path: a directory of its own.
    :param size: number of clients, the same for all programs.
    :param ttl: seconds; a third of it passes between two refreshes.
    :param margin_seconds: None: a tenth of ``ttl``.
    :param unique: makes unique texts without spaces.
    :raises ValueError: times that leave nothing to hold, or a size below one.

    .. versionadded:: 1.0
    """

    _size: int = attrs.field()

    @_size.validator
    def _check_size(self, _: object, size: int) -> None:
        if size < 1:
            raise ValueError("the barrier size must be at least 1")

    def enter(self) -> Deferred[Entered]:
        """
        Enter, and wait for the others; cancelling gives the place up.

        :raises ClientError: what waiting does not help against: a :class:`KeysError`,
            :class:`LimitExceeded`, :class:`Closed`.
        """
        folder = f"{self._path}/present"
        return self._queue(folder, self._unique, self._met, self._entered)

    def _entered(self, ticket: Ticket, node: Node) -> Entered:
        left = partial(self._left, _passing(node))
        return Entered(ticket, ticket.token, node.modified_index, left)

    async def _met(self, ticket: Ticket) -> Node:
        """
        Wait until this client belongs to a round; return the key of that.

        A client that sees enough of them, when none of the last round is left, records
        the clients of the next one. Of several that do so one succeeds.

        :raises Gone: the ticket is not there any more.
        """
        followed = DirectoryView(self._client, self._path, deep=True)
        return await closing(followed.close, self._joined(ticket, followed))

    async def _joined(self, ticket: Ticket, followed: DirectoryView) -> Node:
        await followed.begin()
        while True:
            node = followed.nodes.get(f"{self._path}/round")
            passing = _passing(node)
            if node is not None and ticket.name in passing:
                return node
            present = self._present(followed.nodes)
            if ticket.name not in present:
                raise Gone("this client's barrier key expired or was deleted")
            oldest = present[: self._size]
            if (
                len(oldest) == self._size
                and ticket.name in oldest
                and passing.isdisjoint(present)
            ):
                await self._begin_round(node, oldest)
            await followed.change()

    async def _begin_round(self, node: Node | None, names: list[str]) -> None:
        seen = ABSENT if node is None else Seen.of(node)
        register = Register(self._client, f"{self._path}/round")
        try:
            await register.change(seen, " ".join([self._unique(), *names]))
        except AmbiguousWrite:
            return  # another client did; what it wrote is read next

    async def _left(self, passing: frozenset[str]) -> None:
        """Wait until no client of the round is present."""
        await DirectoryView(self._client, self._path, deep=True).first(
            lambda nodes: passing.isdisjoint(self._present(nodes)) or None
        )

    def _present(self, nodes: Mapping[str, Node]) -> list[str]:
        """The names of the present clients, the oldest first."""
        folder = f"{self._path}/present/"
        found = [node for key, node in nodes.items() if key.startswith(folder)]
        found.sort(key=lambda node: node.created_index)
        return [node.name for node in found]
