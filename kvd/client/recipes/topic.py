"""Publish and subscribe, with retained messages for subscribers that reconnect."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf

import attrs
from twisted.internet.defer import Deferred

from kvd.client.errors import ClientError, Unacknowledged
from kvd.client.ownership import Semaphore
from kvd.client.recipes.keys import (
    Tree,
    delete_if_exists,
    list_keys,
    normalize_directory,
    v2_style_key_api,
)
from kvd.client.recipes.registry import validate_name
from kvd.client.recipes.renewed_key import random_unique_string
from kvd.client.recipes.subscription import (
    DurableSubscription,
    Retention,
    Subscription,
    encode_message,
    is_message,
    read_node_and_etcd_index,
)
from kvd.client.v2.client import Client
from kvd.client.validation import checked


@checked
@attrs.define(eq=False, repr=False)
class Topic:
    """
    An ordered log of messages for publish and subscribe.

    Guarantees:

    * After ``publish()`` succeeds, the message is stored exactly once, after all
      earlier messages, until its retention expires.
    * A subscription delivers every retained message once and in offset order, across
      reconnections and member failures.
    * If messages expire before a subscription reads them, it delivers :class:`Missed`
      in their place. This can be a false alarm if nothing has been published for a long
      time.
    * A durable subscription resumes after the last message that was marked as done, so
      each message is delivered at least once.

    All processes must use the same retention settings, and no other client may delete
    messages. Clocks may differ by at most a tenth of ``retain_seconds``, and the
    reactor's clock must not be set back. All retained messages must fit in one response
    (``Limits.body_bytes_max``).

    ::

        topic = Topic(client, "/topics/orders", retain_seconds=3600)
        await topic.publish("one more")
        async for item in topic.subscribe(after=0):
            match item:
                case Message(): ...
                case Missed(): ...

    :param path: a directory that is used only by this topic.
    :param retain_seconds: the minimum time for which a message is kept. If None, only
        ``retain_max`` applies.
    :param retain_max: the minimum number of recent messages to keep. Publishers delete
        older ones in batches of a tenth of this number. If None, only
        ``retain_seconds`` applies.
    :param unique: generates unique strings.
    :raises ValueError: neither retention setting is given.

    .. versionadded:: 1.0
    """

    _client: Tree = attrs.field(converter=v2_style_key_api)
    _path: str
    _retain_seconds: int | None = attrs.field(default=3600, kw_only=True)
    _retain_max: int | None = attrs.field(default=None, kw_only=True)
    _unique: Callable[[], str] = attrs.field(default=random_unique_string, kw_only=True)
    _retention: Retention = attrs.field(init=False)
    _trimming: Semaphore = attrs.field(factory=lambda: Semaphore(1), init=False)
    _untrimmed: float = attrs.field(default=inf, init=False)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._path!r}>"

    def __attrs_post_init__(self) -> None:
        self._path = normalize_directory(self._client, self._path)
        self._retention = Retention(self._retain_seconds, self._retain_max)

    def publish(self, text: str, *, timeout: float | None = None) -> Deferred[int]:
        """
        Publish a message, and fire with its offset.

        To preserve the order of several messages, wait for each call before making the
        next. If the call also has to delete old messages, it fires after that.

        :param timeout: the seconds to wait for the cluster, or None for the default.
        :raises kvd.client.NoResponse: the message was not published.
        :raises kvd.client.OutcomeUnknown: the message may still appear. Retrying can
            create a duplicate.
        :raises kvd.client.ClientError: the server rejected the request, or a limit was
            reached.
        """
        return self._client.timeouts.limit_request(
            partial(self._publish, text), timeout, writes=True
        )

    def subscribe(self, *, after: int | None = None) -> Subscription:
        """
        Subscribe to the topic.

        :param after: start after this offset. Use 0 for all retained messages, or None
            for new messages only.
        :raises ValueError: the offset is negative.
        """
        return Subscription(self._client, self._path, self._retention, after)

    def durable(self, name: str, *, oldest: bool = False) -> DurableSubscription:
        """
        Create a named subscription that resumes from its saved position.

        Only one subscription at a time may use a name. You can enforce that with a
        :class:`Lock`.

        :param oldest: if there is no saved position, start with the oldest retained
            message instead of the next new one.
        :raises ValueError: the name is not valid in a key.
        """
        return DurableSubscription(
            self._client,
            self._path,
            self._retention,
            key=self._subscriber_position_key(name),
            oldest=oldest,
        )

    def forget(self, name: str, *, timeout: float | None = None) -> Deferred[None]:
        """
        Delete the saved position of a durable subscription, if there is one.

        :raises kvd.client.ClientError: the deletion failed.
        """
        key = self._subscriber_position_key(name)
        return self._client.timeouts.limit_request(
            partial(delete_if_exists, self._client, key), timeout, writes=True
        )

    def _subscriber_position_key(self, name: str) -> str:
        return f"{self._path}/_subscribers/{validate_name(name)}"

    async def _publish(self, text: str) -> int:
        value = encode_message(text, self._unique())
        try:
            offset = await self._append(value)
        except Unacknowledged:
            if (found := await self._find_message_offset(value)) is None:
                raise
            offset = found
        await self._trim_old_messages_if_due()
        return offset

    async def _append(self, value: str) -> int:
        client, ttl = self._client, self._retention.seconds
        if not isinstance(client, Client):
            return await client.append(self._path, value, ttl)
        response = await client.create_in_order(self._path, value, ttl=ttl)
        return response.node.created_index

    async def _find_message_offset(self, value: str) -> int | None:
        """Return the offset of the message with this value, or None if not found."""
        try:
            directory, _ = await read_node_and_etcd_index(
                self._client, f"{self._path}/"
            )
        except ClientError:
            # Treat the message as not found, so that the publish is reported as having
            # an unknown outcome. A failed read does not prove that it was not
            # published.
            return None
        nodes = () if directory is None else directory.nodes
        return next((node.created_index for node in nodes if node.value == value), None)

    async def _trim_old_messages_if_due(self) -> None:
        """
        Delete the oldest messages once enough have been published since the last trim.

        The first publish always trims, because an earlier publisher may have crashed
        before trimming.
        """
        count = self._retention.count
        if count is None:
            return
        due = max(1, count // 10)
        self._untrimmed += 1
        if self._untrimmed >= due:
            async with self._trimming:
                if self._untrimmed >= due:
                    # The new message is already published, so a failure to delete old
                    # messages must not fail the call. The next publish tries again.
                    with suppress(ClientError):
                        await self._trim_old_messages(count)
                        self._untrimmed = 0

    async def _trim_old_messages(self, count: int) -> None:
        nodes = await list_keys(self._client, self._path)
        messages = [node for node in nodes if is_message(node, self._path)]
        for message in messages[:-count]:
            # Delete the oldest first and one at a time, so that the remaining messages
            # never have a gap.
            await delete_if_exists(self._client, message.key)
