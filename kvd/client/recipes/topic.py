"""
Publish and subscribe: messages that all subscribers get, also those that come back
later.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf

import attrs
from twisted.internet.defer import Deferred, DeferredLock

from kvd.client.client import Client
from kvd.client.errors import ClientError, Unacknowledged
from kvd.client.recipes.keys import folder_of, forget, keys_in
from kvd.client.recipes.registry import name_of
from kvd.client.recipes.renewed_key import unique_text
from kvd.client.recipes.subscription import (
    DurableSubscription,
    Retention,
    Subscription,
    listed,
    written,
)


@attrs.define(eq=False, repr=False)
class Topic:
    """
    A topic: a directory of messages in the order in which they were published.

    Guarantees:

    * A message whose ``publish`` has fired is in the topic once, after all that were in
      it before, until its retention is over. If ``publish`` raises :class:`OutcomeUnknown`, it
      is there once, or will be, or never.
    * A subscription delivers messages in the order of their offsets, none twice, and
      none is left out that is still retained when the subscription gets to it, whichever
      members answer and however often connections break.
    * Members remember the newest 1000 events of the whole store. A subscription that
      falls behind them reads what is retained, and goes on after that. If retention can
      have removed messages that it did not see, it says so by :class:`Missed` in their
      place. It always does so after a loss; it may also do so when no message was
      published for long.
    * A durable subscription goes on after what was ``done``; what was delivered and not
      done comes again, with the same offset: each message at least once.

    For that, all programs have to use a topic with the same retention, no other client
    may remove messages, clocks may differ by a tenth of ``retain_seconds``, and the
    reactor's is not set back. All messages that are retained have to fit into one
    answer (``Limits.body_bytes_max``).

    ::

        topic = Topic(client, "/topics/orders", retain_seconds=3600)
        await topic.publish("one more")
        async for item in topic.subscribe(after=0):
            match item:
                case Message(): ...
                case Missed(): ...

    :param path: a directory of the topic's own.
    :param retain_seconds: least time for which a message is kept; None: the number decides.
    :param retain_max: least number of the newest messages that are kept; the oldest of more are
        removed by the publishers, each after every tenth part of it. None: the time
        decides.
    :param unique: makes unique texts.
    :raises ValueError: neither a time nor a number.
    :raises TypeError: a client of the v3 API, which needs no topic.

    .. versionadded:: 1.0
    """

    _client: Client
    _path: str
    _retain_seconds: int | None = attrs.field(default=3600, kw_only=True)
    _retain_max: int | None = attrs.field(default=None, kw_only=True)
    _unique: Callable[[], str] = attrs.field(default=unique_text, kw_only=True)
    _retention: Retention = attrs.field(init=False)
    _trimming: DeferredLock = attrs.field(factory=DeferredLock, init=False)
    _untrimmed: float = attrs.field(default=inf, init=False)

    def __attrs_post_init__(self) -> None:
        if self._client.tree.lease_name:
            raise TypeError(
                "Topic requires a v2 client; with the v3 API, use "
                "client.watch(prefix(...), after=revision) instead"
            )
        self._path = folder_of(self._client, self._path)
        self._retention = Retention(self._retain_seconds, self._retain_max)

    def publish(self, text: str) -> Deferred[int]:
        """
        Publish a message; fires with its offset once it is there.

        To publish several in order, wait for each before the next. If too many are
        retained, it fires when the oldest are gone, too.

        :raises NoResponse: nothing was published.
        :raises OutcomeUnknown: it is not there, and may yet come; to publish it again may make
            two of it.
        :raises ClientError: what the server or a limit refuses.
        """
        return Deferred.fromCoroutine(self._publish(text))

    def subscribe(self, *, after: int | None = None) -> Subscription:
        """
        Subscribe to the messages of the topic.

        :param after: an offset, after which the first message comes; 0: with all that
            are retained; None: what is published after it has started.
        :raises ValueError: there is nothing before the beginning.
        """
        if after is not None and after < 0:
            raise ValueError("the offset passed as 'after' must not be negative")
        return Subscription(self._client, self._path, self._retention, after)

    def durable(self, name: str, *, oldest: bool = False) -> DurableSubscription:
        """
        Subscribe by a name, and go on after the last message that was done under it.

        Use only one subscription with that name at a time, for example by a
        :class:`Lock`.

        :param oldest: if there was none by that name yet, begin with all messages that
            are retained, and not with what is published from now on.
        :raises ValueError: a name that can be no key.
        """
        return DurableSubscription(
            self._client,
            self._path,
            self._retention,
            key=self._position_key(name),
            oldest=oldest,
        )

    def forget(self, name: str) -> Deferred[None]:
        """
        Remove the saved position of a durable subscription, if there is one.

        :raises ClientError: whatever a deletion raises.
        """
        return Deferred.fromCoroutine(forget(self._client, self._position_key(name)))

    def _position_key(self, name: str) -> str:
        return f"{self._path}/_subscribers/{name_of(name)}"

    async def _publish(self, text: str) -> int:
        value = written(text, self._unique())
        try:
            made = await self._client.create_in_order(
                self._path, value, ttl=self._retention.seconds
            )
        except Unacknowledged:
            offset = await self._found(value)
            if offset is None:
                raise
        else:
            offset = made.node.created_index
        await self._trim_if_due()
        return offset

    async def _found(self, value: str) -> int | None:
        """Find a message that may have been published."""
        try:
            directory, _ = await listed(self._client, self._path)
        except ClientError:
            # No error of this read proves that the message was not published.
            return None
        nodes = () if directory is None else directory.nodes
        return next((each.created_index for each in nodes if each.value == value), None)

    async def _trim_if_due(self) -> None:
        """
        Remove the oldest messages if too many are retained.

        The first time in any case: an earlier publisher may have died before it did.
        """
        count = self._retention.count
        if count is None:
            return
        due = max(1, count // 10)
        self._untrimmed += 1
        if self._untrimmed >= due:
            async with self._trimming:
                if self._untrimmed >= due:
                    # It was published; after a failure the next publisher tries this again.
                    with suppress(ClientError):
                        await self._trim(count)
                        self._untrimmed = 0

    async def _trim(self, count: int) -> None:
        messages = await keys_in(self._client, self._path)
        for each in messages[:-count]:
            # Oldest first and one at a time, so that the remaining messages have no gap.
            await forget(self._client, each.key)
