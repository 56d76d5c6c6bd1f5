"""
A fair distributed lock, and the wait queue that it shares with elections and barriers.

Each waiting client creates a key with a TTL in the lock's directory, and keeps renewing
it. The client with the oldest key is at the head of the queue.
"""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import attrs
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.logger import Logger

from kvd.client.errors import ClientError, NoResponse, Unacknowledged
from kvd.client.ownership import Held, run_shielded
from kvd.client.recipes.keys import (
    describe_process,
    encode_value_with_owner_id,
    read_linearizable,
    wait_for_change,
)
from kvd.client.recipes.renewed_key import KeyLost, RecipeWithRenewedKeys, RenewedKey
from kvd.client.timeouts import report_contention
from kvd.client.v2.errors import KeyNotFound
from kvd.client.v2.values import Event, Node

T = TypeVar("T")
H = TypeVar("H", bound=Held)
_log = Logger()


class _LockBusy(ClientError):
    """Another client is ahead in the lock's queue, and the caller will not wait."""


@attrs.define(eq=False, repr=False)
class WaiterKey(RenewedKey):
    """
    The key, kept alive by renewals, that holds a client's place in a lock's wait queue.

    ::

        new -- join --> waiting -- first in queue --> held -- removed --> finished
                           `------------- lost or removed -------------------^

    The key has a unique value, so that it can be found if the response to its creation
    is lost.

    :param directory: the directory that contains the queue.
    :ivar key: the key's path, once it has been created.
    """

    _directory: str
    token: int = attrs.field(default=0, init=False)

    @property
    def name(self) -> str:
        """The last path component of this waiter's key."""
        return self.key.rpartition("/")[2]

    async def join_wait_queue(self) -> None:
        """
        Join the end of the wait queue by creating this waiter's key.

        :raises KeyLost: the outcome of the creation is unknown. If the key exists, it
            is not used and will expire.
        """
        start_seconds = self.tree.clock.seconds()
        if self.tree.lease_name:
            self.key = f"{self._directory}/{self.tree.lease_name}"
        try:
            response = await self.tree.create_in_order(
                self._directory, self._value, ttl=self._ttl_settings.ttl
            )
            node: Node | None = response.node
        except Unacknowledged:
            node = await self._find_own_waiter_key()
        if node is None:
            raise KeyLost("the request to create the lock key was not acknowledged")
        self.token = node.created_index
        self.start_renewing(node.key, node.modified_index, start_seconds)

    async def wait_until_first_in_queue(self, *, waits: bool = True) -> None:
        """
        Wait until this waiter's key is the oldest in the wait queue.

        :param waits: if False, raise ``_LockBusy`` instead of waiting.
        :raises KeyLost: this waiter's key no longer exists.
        """
        while True:
            try:
                listed = await read_linearizable(self.tree, f"{self._directory}/")
            except KeyNotFound:
                raise KeyLost("the lock's directory was deleted") from None
            nodes = [node for node in listed.node.nodes if not node.dir]
            if not any(map(self._is_own_waiter_key, nodes)):
                raise KeyLost("this client's lock key expired or was deleted")
            before = [node for node in nodes if node.created_index < self.token]
            if not before:
                return
            self._report_keys_ahead(before)
            if not waits:
                raise _LockBusy
            last = max(before, key=lambda node: node.created_index)
            # Wait until the key of the waiter just ahead of this one is deleted or
            # overwritten.
            await wait_for_change(
                self.tree.watch(last.key, after_index=listed.etcd_index),
                lambda it: (
                    not isinstance(it, Event) or it.removed or it.action == "set"
                ),
            )

    def _report_keys_ahead(self, nodes: list[Node]) -> None:
        """Report what this waiter waits for, and warn if that will never expire."""
        first = min(nodes, key=lambda node: (node.ttl is not None, node.created_index))
        reason = f"another client holds the lock {self._directory!r} as {first.key!r}"
        if first.ttl is None:
            reason = (
                f"the lock {self._directory!r} is blocked by the key {first.key!r}, "
                "which never expires; use a path that has no other keys below it"
            )
            _log.warn("cannot acquire: {reason}", reason=reason)
        report_contention(reason)

    async def _remove_with_retries(self) -> None:
        if not self.key:
            until = self.tree.clock.seconds() + self._ttl_settings.ttl
            try:
                node = await self._find_own_waiter_key(until)
            except ClientError:
                # This waiter's key cannot be looked up, because the read was rejected
                # or the client is closed. If the key exists, it will expire.
                return
            if node is not None:
                self.key = node.key
        await super()._remove_with_retries()

    def _is_own_waiter_key(self, node: Node) -> bool:
        return node.key == self.key if self.key else node.value == self._value

    async def _find_own_waiter_key(
        self, until_seconds: float = math.inf
    ) -> Node | None:
        """Find this waiter's key in the wait queue's directory, or return None."""
        directory = f"{self._directory}/"
        try:
            found = await read_linearizable(
                self.tree, directory, until_seconds=until_seconds
            )
        except KeyNotFound:
            return None
        return next(filter(self._is_own_waiter_key, found.node.nodes), None)


class WaitQueueRecipe(RecipeWithRenewedKeys):
    """
    The base class of locks, elections and double barriers, whose clients queue up.
    """

    _withdrawal: Deferred[None] | None = None

    def withdrawn(self) -> Deferred[None]:
        """
        Fire when the key of a canceled attempt to acquire has been deleted.

        This takes at most ``release_seconds``. Await it before the program exits.
        Otherwise the key stays in the wait queue, and blocks other clients until its
        TTL expires.
        """
        return self._withdrawal or succeed(None)

    def _wait_in_queue(
        self,
        directory: str,
        value: Callable[[], str],
        wait: Callable[[WaiterKey], Coroutine[Any, Any, T]],
        hold: Callable[[WaiterKey, T], H],
    ) -> Deferred[H]:
        """
        Wait in the lock's queue, and join it again whenever this waiter's key is lost.

        Canceling the Deferred removes the key.

        :param directory: the directory that contains the waiters' keys.
        :param value: generates a unique value for the key.
        :param wait: waits until this client may proceed. Raises :class:`KeyLost` if the
            key is lost.
        :param hold: builds the result from the key and the result of ``wait``.
        """
        queueing = self._client.retries.until_response(
            lambda: self._join_queue_and_wait(directory, value(), wait, hold),
            retry_if=lambda problem: isinstance(problem, NoResponse | KeyLost),
        )
        return Deferred.fromCoroutine(queueing)

    async def _join_queue_and_wait(
        self,
        directory: str,
        value: str,
        wait: Callable[[WaiterKey], Coroutine[Any, Any, T]],
        hold: Callable[[WaiterKey, T], H],
    ) -> H:
        """
        Join the wait queue once, and wait until this client may proceed.

        :raises KeyLost: this waiter's key was lost while waiting.
        """
        waiter = WaiterKey(
            self._client.retries, self._ttl_settings, self._client, value, directory
        )
        try:
            await waiter.join_wait_queue()
            waiting = Deferred.fromCoroutine(wait(waiter))
            waiter.on_lost = lambda _: waiting.cancel()
            result = await waiting
            waiter.check_deadline()
            if waiter.loss_reason:
                raise KeyLost(waiter.loss_reason)
        # The request to create this waiter's key had no effect, so there is no key to
        # remove.
        except NoResponse:
            raise
        except CancelledError:
            self._withdrawal = withdrawal = run_shielded(waiter.stop_and_remove())
            if not waiter.loss_reason:
                raise
            await withdrawal
            raise KeyLost(waiter.loss_reason) from None
        except ClientError:
            await waiter.stop_and_remove()
            raise
        return hold(waiter, result)


class FairLock(WaitQueueRecipe):
    """
    The base class of locks and elections, which are acquired in arrival order.

    See :class:`Lock` for the parameters.

    .. versionadded:: 1.0
    """

    def _acquire(self, text: str, *, waits: bool = True) -> Deferred[Held]:
        """
        Wait for the lock, retrying through failures. Cancel to leave the queue.

        :param text: text to store in the key's value for other clients to read.
        :param waits: see :meth:`WaiterKey.wait_until_first_in_queue`.
        """
        return self._wait_in_queue(
            self._path,
            lambda: encode_value_with_owner_id(self._client, self._unique(), text),
            lambda waiter: waiter.wait_until_first_in_queue(waits=waits),
            lambda waiter, _: Held(waiter, waiter.token),
        )


class Lock(FairLock):
    """
    A fair distributed lock with fencing tokens.

    Each contender creates a key under the lock's path, and the oldest key holds the
    lock. Guarantees:

    * Each holder's token is greater than that of every previous holder. The previous
      holder's key is deleted before the next one acquires the lock.
    * A running holder is notified of a lost lock before another client can acquire it.
      This requires that the members' clocks differ by less than ``margin_seconds``,
      that all clocks run at the same rate, and that no other client deletes the key. A
      suspended holder cannot be notified in time, so a protected resource should also
      check the token.
    * Contenders acquire the lock in arrival order. One that crashes is skipped ``ttl``
      seconds after its last renewal.

    ::

        async with Lock(client, "/locks/report") as held:
            ...  # held.token, held.when_lost()

    :param path: a path that is used only by this lock.
    :param ttl: the TTL in seconds. The key is renewed every third of it.
    :param margin_seconds: the allowance for clock skew. Defaults to a tenth of ``ttl``.
    :param unique: generates unique strings.
    :raises ValueError: ``ttl`` is too short for the margin.

    .. versionadded:: 1.0
    """

    _entered: Held | None = None

    def acquire(self) -> Deferred[Held]:
        """
        Wait for the lock, retrying through failures. Cancel the Deferred to give up.

        :raises kvd.client.ClientError: an error that cannot be retried, such as a
            denied permission or a closed client.
        """
        return self._acquire(describe_process())

    def try_acquire(self) -> Deferred[Held | None]:
        """
        Like :meth:`acquire`, but fire with None if the lock is held or contended.

        .. versionadded:: 2.0
        """
        return Deferred.fromCoroutine(self._try_acquire())

    async def _try_acquire(self) -> Held | None:
        try:
            return await self._acquire(describe_process(), waits=False)
        except _LockBusy:
            return None

    async def __aenter__(self) -> Held:
        held = await self.acquire()
        if self._entered is not None:
            await held.release()
            raise RuntimeError(
                "this Lock is already in use by an 'async with' block; create a "
                "separate Lock for each block"
            )
        self._entered = held
        return held

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        held, self._entered = self._entered, None
        if held is None:
            return
        if kind is GeneratorExit:
            # The coroutine is being discarded, for example at interpreter exit. It
            # cannot await any more, and ``when_lost()`` must not resume it, so release
            # the lock in a later reactor iteration.
            self._client.clock.callLater(0, held.release)
            return
        await held.release()
