"""A distributed work queue with at-least-once delivery."""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

import re
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred

from kvd.client.errors import ClientError, CompareFailed, NoResponse, Unacknowledged
from kvd.client.ownership import Held
from kvd.client.recipes.directory import DirectoryView
from kvd.client.recipes.keys import Tree, delete_if_exists, list_keys, read_linearizable
from kvd.client.recipes.register import (
    ABSENT,
    AmbiguousWrite,
    CompareAndSwapRegister,
    KeyState,
)
from kvd.client.recipes.renewed_key import KeyLost, RecipeWithRenewedKeys, RenewedKey
from kvd.client.retries import is_no_response_error
from kvd.client.timeouts import report_contention
from kvd.client.v2.errors import KeyNotFound
from kvd.client.v2.values import Node
from kvd.client.validation import checked

_ENTRY = re.compile(r"([0-9]{1,18}) ([0-9]{1,18}) (\S+) (.*)", re.DOTALL)


class Full(ClientError):
    """
    The queue has reached ``size_max``. The item was not added.

    .. versionadded:: 1.0
    """


class ClaimLost(ClientError):
    """
    A worker's claim on a queue item expired, and another worker has claimed the item.

    .. versionadded:: 1.0
    """


@attrs.frozen
class Item:
    """
    An item in a queue.

    :ivar name: the unique name of its key. With the v2 API, names sort in insertion
        order.
    :ivar text: the content of the item.
    :ivar attempts: the number of times that it has been claimed.

    .. versionadded:: 1.0
    """

    name: str
    text: str
    attempts: int


@attrs.frozen
class ItemRecord:
    """
    The parsed value of a queue item's key: ``attempts token unique_id text``.

    :ivar attempts: the number of times that a worker has claimed the item.
    :ivar token: the fencing token of the latest claim, or 0 if there was none.
    :ivar unique_id: lets the producer find its item if the response to its put was
        lost.
    """

    attempts: int
    token: int
    unique_id: str
    text: str

    @classmethod
    def parse(cls, value: str) -> ItemRecord:
        """Parse an item's value. A value in any other format is taken as plain text."""
        found = _ENTRY.fullmatch(value)
        if found is None:
            return cls(0, 0, "-", value)
        attempts, token, unique_id, text = found.groups()
        return cls(int(attempts), int(token), unique_id, text)

    @property
    def value(self) -> str:
        return f"{self.attempts} {self.token} {self.unique_id} {self.text}"

    def item(self, name: str) -> Item:
        return Item(name, self.text, self.attempts)


@attrs.define(eq=False, repr=False)
class Claim(Held):
    """
    A worker's exclusive claim on a queue item.

    ``release()`` returns the item to the queue, ahead of all newer items.

    :ivar item: the claimed item. Its ``attempts`` includes this claim.
    :ivar token: the fencing token, which increases with each claim on the item.

    .. versionadded:: 1.0
    """

    item: Item
    _remove: Callable[[Callable[[], bool]], Coroutine[Any, Any, None]]

    def done(self) -> Deferred[None]:
        """
        Mark the item as finished and remove it from the queue.

        The request is retried while the claim is held. If the claim is already lost, it
        is tried once.

        :raises ClaimLost: another worker has claimed the item.
        :raises kvd.client.OutcomeUnknown: the claim was lost, and the item may be
            delivered again.
        :raises kvd.client.NoResponse: the claim was lost, and the item will be
            delivered again.
        """
        return Deferred.fromCoroutine(self._complete_item())

    async def _complete_item(self) -> None:
        try:
            await self._remove(lambda: self.is_held)
        except ClaimLost:
            self.end("another client claimed the queue item")
            raise
        else:
            self.end("the queue item was completed")
        finally:
            if not self.is_held:
                await self._renewal.stop_and_remove()


@attrs.define(eq=False)
class ClaimAttempt:
    """
    One worker's attempt to claim one queue item. ::

        create claim key --> store token in item --> work --> remove item --> remove key
          `- already claimed    `- item is gone, or out of attempts: remove key

    Only one worker can create the claim key. The item stores the fencing token of the
    latest claim, so a worker whose claim has expired cannot remove an item that another
    worker is processing.

    :param path: the path of the queue.
    :param node: the item's node as it was last read.
    :param renewed_key: the claim key, which has a unique value.
    :param attempts_max: the number of claims after which the item is moved to the
        ``failed`` directory, or None for no limit.
    """

    _client: Tree
    _path: str
    _node: Node
    _renewed_key: RenewedKey
    _attempts_max: int | None

    async def run(self) -> Claim | None:
        """
        Claim the item, or return None if it is already claimed or unavailable.

        :raises KeyLost: the claim was lost during the attempt.
        """
        try:
            return await self._claim_item()
        except CancelledError:
            Deferred.fromCoroutine(self._renewed_key.stop_and_remove())
            raise
        except ClientError:
            await self._renewed_key.stop_and_remove()
            raise

    async def _claim_item(self) -> Claim | None:
        key = f"{self._path}/claims/{self._node.name}"
        made = await self._renewed_key.create(key)
        if made is None:
            return None
        token = made.created_index
        counted = await self._store_claim_in_item(token)
        if counted is None:
            await self._renewed_key.stop_and_remove()
            return None
        entry, index, is_attempt = counted
        if not is_attempt:
            await self._move_item_to_failed_list(entry, index)
            return None
        remove = partial(self._remove_item, index)
        item = entry.item(self._node.name)
        return Claim(self._renewed_key, token, item, remove)

    async def _store_claim_in_item(
        self, token: int
    ) -> tuple[ItemRecord, int, bool] | None:
        """
        Store this claim's token in the item, and count the attempt.

        :return: the new record, its index, and False if the item had already used all
            its attempts. None if the item no longer exists.
        :raises KeyLost: a newer claim exists, or this claim was lost.
        """
        node = self._node
        register = CompareAndSwapRegister(self._client, node.key)
        seen = KeyState.from_node(node)
        while seen.value is not None:
            before = ItemRecord.parse(seen.value)
            # A higher fencing token in the item means that another worker has claimed
            # it since. A real token is always below the item's modified index. Any
            # other token was imported from another cluster, and is ignored.
            if token < before.token < seen.index:
                raise KeyLost("another client claimed the queue item")
            is_attempt = (
                self._attempts_max is None or before.attempts < self._attempts_max
            )
            attempts = before.attempts + is_attempt
            after = attrs.evolve(before, attempts=attempts, token=token)
            try:
                made = await register.compare_and_swap(seen, after.value)
            except AmbiguousWrite:
                made = None
            self._renewed_key.check_deadline()
            if self._renewed_key.loss_reason:
                raise KeyLost(self._renewed_key.loss_reason)
            if made is not None:
                return after, made.index, is_attempt
            # The compare-and-swap on the item failed, so read it again. Either a worker
            # whose claim had expired incremented its attempt count, or the item was
            # finished and removed.
            seen = await register.read()
        return None

    async def _move_item_to_failed_list(self, entry: ItemRecord, index: int) -> None:
        """
        Move an item that has used all its attempts to the ``failed`` directory.

        :raises KeyLost: the claim was lost. The next client that claims the item moves
            it.
        """
        register = CompareAndSwapRegister(
            self._client, f"{self._path}/failed/{self._node.name}"
        )
        try:
            await register.compare_and_swap(ABSENT, entry.value)
            await self._remove_item(index, lambda: not self._renewed_key.loss_reason)
        except (ClaimLost, NoResponse, Unacknowledged, AmbiguousWrite):
            raise KeyLost(
                "lost the claim while moving the item to the list of failed items"
            ) from None
        await self._renewed_key.stop_and_remove()

    async def _remove_item(self, index: int, should_retry: Callable[[], bool]) -> None:
        """
        Delete the queue item, unless another worker has claimed it since.

        It is not an error if the item is already gone.
        """
        delete = partial(
            self._client.compare_and_delete, self._node.key, prev_index=index
        )
        try:
            await self._client.retries.until_response(
                delete,
                retry_if=lambda error: is_no_response_error(error) and should_retry(),
            )
        except KeyNotFound:
            return
        except CompareFailed:
            raise ClaimLost(
                "the claim was lost and another client has claimed the item"
            ) from None


def _validate_limit(_: object, __: object, limit: int | None) -> None:
    if limit is not None and limit < 1:
        raise ValueError("size_max and attempts_max must be at least 1, or None")


@checked
@attrs.define(eq=False, repr=False)
class Queue(RecipeWithRenewedKeys):
    """
    A first-in, first-out work queue with at-least-once delivery.

    Guarantees:

    * After ``put()`` succeeds, the item stays until a worker calls ``done()``, or until
      it has been claimed ``attempts_max`` times and is set aside. It is delivered again
      if its worker crashes or loses the claim.
    * No other worker can claim an item while its claim is held. A worker is notified
      before it loses a claim, under the same conditions as for a :class:`Lock`. Use
      ``claim.token`` as a fencing token.
    * Items are first claimed in insertion order. If a claim is released or expires,
      workers take that item before newer ones, as soon as they learn of it.

    ::

        await queue.put("sweep")
        claim = await queue.take()
        ...  # claim.item.text, claim.item.attempts, claim.when_lost()
        await claim.done()

    :param path: a path that is used only by this queue.
    :param ttl: the seconds after which a crashed worker's claim expires.
    :param margin_seconds: the allowance for clock skew. Defaults to a tenth of ``ttl``.
    :param size_max: the maximum number of items, including failed ones. Concurrent puts
        can exceed it. None disables the check.
    :param attempts_max: the number of claims after which an item is set aside as
        failed, or None for no limit.
    :param retry_seconds: how long ``put()`` looks for its item after a lost response.
    :param unique: generates unique strings without spaces.
    :raises ValueError: ``ttl`` is too short for the margin, or a limit is less than 1.

    .. versionadded:: 1.0
    """

    _size_max: int | None = attrs.field(
        default=1000, kw_only=True, validator=_validate_limit
    )
    _attempts_max: int | None = attrs.field(
        default=None, kw_only=True, validator=_validate_limit
    )
    _retry_seconds: float = attrs.field(default=10.0, kw_only=True)

    def put(self, text: str, *, timeout: float | None = None) -> Deferred[str]:
        """
        Append an item, and fire with its name.

        :param timeout: the seconds to wait for the cluster, or None for the default.
        :raises Full: the queue has reached ``size_max``.
        :raises kvd.client.NoResponse: no member responded. The item was not added.
        :raises kvd.client.OutcomeUnknown: the item is not in the queue now, but it may
            be added later or may already have been processed. Retrying can create a
            duplicate.
        """
        return self._client.timeouts.limit_request(
            partial(self._append_item, text), timeout, writes=True
        )

    def take(self) -> Deferred[Claim]:
        """
        Wait for an item and claim it. Cancel the Deferred to stop waiting.

        :raises kvd.client.ClientError: an error that cannot be retried, such as a
            denied permission or a closed client.
        """
        return Deferred.fromCoroutine(self._wait_for_item_and_claim())

    def items(self) -> Deferred[tuple[Item, ...]]:
        """List all unfinished items, claimed or not, oldest first."""
        return Deferred.fromCoroutine(self._list_items("items"))

    def failed(self) -> Deferred[tuple[Item, ...]]:
        """List the items that failed by exceeding ``attempts_max``, oldest first."""
        return Deferred.fromCoroutine(self._list_items("failed"))

    def discard(self, item: Item, *, timeout: float | None = None) -> Deferred[None]:
        """
        Delete an item from the queue's list of :meth:`failed` items.

        :raises kvd.client.OutcomeUnknown: the item may or may not have been deleted.
        """
        key = f"{self._subdirectory('failed')}/{item.name}"
        return self._client.timeouts.limit_request(
            partial(delete_if_exists, self._client, key), timeout, writes=True
        )

    async def _append_item(self, text: str) -> str:
        if self._size_max is not None and await self._count_items() >= self._size_max:
            raise Full(f"the queue is full: it already holds {self._size_max} items")
        entry = ItemRecord(0, 0, self._unique(), text)
        try:
            made = await self._client.create_in_order(
                self._subdirectory("items"), entry.value
            )
        except Unacknowledged:
            name = await self._find_item_by_unique_id(entry.unique_id)
            if name is None:
                raise
            return name
        return made.node.name

    async def _count_items(self) -> int:
        directories = (self._subdirectory("items"), self._subdirectory("failed"))
        nodes = await list_keys(self._client, self._path, recursive=True)
        return sum(node.key.rpartition("/")[0] in directories for node in nodes)

    async def _find_item_by_unique_id(self, unique_id: str) -> str | None:
        """
        Return the name of the queue item that has this producer-chosen ID, or None.
        """
        until = self._client.clock.seconds() + self._retry_seconds
        try:
            listed = await read_linearizable(
                self._client, f"{self._path}/", recursive=True, until_seconds=until
            )
        except ClientError:
            # Treat the item as not found, so that the put is reported as having an
            # unknown outcome. A failed read does not prove that the put had no effect.
            return None
        for node in listed.node.walk():
            if (
                node.value is not None
                and ItemRecord.parse(node.value).unique_id == unique_id
            ):
                return node.name
        return None

    async def _wait_for_item_and_claim(self) -> Claim:
        missed = ""
        while True:
            try:
                found = await self._claim_oldest_item()
            except KeyLost:
                await self._client.retries.wait()
                continue
            if isinstance(found, Claim):
                return found
            report_contention("other workers claimed the items first", must_wait=False)
            # Pause if the same item looks unclaimed but claiming it has failed twice,
            # to avoid a busy loop.
            if found == missed:
                await self._client.retries.wait()
            missed = found

    async def _claim_oldest_item(self) -> Claim | str:
        """
        Claim the oldest unclaimed item, or return its name if another worker won it.

        In that case the local copy of the queue is stale, so the caller reads the queue
        again instead of trying the next item.
        """
        view = DirectoryView(self._client, self._path, deep=True)
        node = await view.wait_for(
            self._oldest_unclaimed_item,
            f"the queue {self._path!r} has no unclaimed item",
        )
        client = self._client
        key = RenewedKey(client.retries, self._ttl_settings, client, self._unique())
        claiming = ClaimAttempt(client, self._path, node, key, self._attempts_max)
        return await claiming.run() or node.name

    def _oldest_unclaimed_item(self, nodes: dict[str, Node]) -> Node | None:
        """
        Return the oldest queue item that no worker is known to have claimed, or None.
        """
        items, claims = self._subdirectory("items/"), self._subdirectory("claims/")
        free = (
            node
            for key, node in nodes.items()
            if key.startswith(items) and claims + node.name not in nodes
        )
        return min(free, key=lambda node: node.created_index, default=None)

    async def _list_items(self, where: str) -> tuple[Item, ...]:
        nodes = await list_keys(self._client, self._subdirectory(where))
        return tuple(
            ItemRecord.parse(node.value or "").item(node.name) for node in nodes
        )

    def _subdirectory(self, name: str) -> str:
        return f"{self._path}/{name}"
