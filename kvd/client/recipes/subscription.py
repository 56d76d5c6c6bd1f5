"""The messages of a topic, their retention, and subscriptions to them."""

# Relax mypy, because Twisted has no type annotations for Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

import json
from collections import deque
from collections.abc import Coroutine
from typing import Any, Final, TypeAlias, TypeVar

import attrs
from twisted.internet.defer import Deferred

from kvd.client.errors import ClientError, CompareFailed, NoResponse, Unacknowledged
from kvd.client.ownership import Semaphore
from kvd.client.recipes.keys import Tree, TreeWatch, read_linearizable
from kvd.client.stream import Stream
from kvd.client.v2.errors import KeyExists, KeyNotFound
from kvd.client.v2.values import LastEventOfTransaction, Node
from kvd.client.v2.watch import Change, Relisted
from kvd.client.validation import checked

SAFE_TTL_FRACTION: Final = 0.9
"""The fraction of a TTL during which a key cannot expire, even with clock skew."""
T = TypeVar("T")


@attrs.frozen
class Message:
    """
    A message in a topic.

    :ivar offset: the v2 index or v3 revision at which it was published. Offsets
        increase but are not consecutive.
    :ivar text: the content of the message.

    .. versionadded:: 1.0
    """

    offset: int
    text: str

    @property
    def position(self) -> int:
        """The offset from which a subscription continues after this message."""
        return self.offset


@attrs.frozen
class Missed:
    """
    A notice that messages may have expired before the subscription read them.

    Any such messages had offsets greater than ``after`` and less than ``before``.

    .. versionadded:: 1.0
    """

    after: int
    before: int

    @property
    def position(self) -> int:
        """The offset from which a subscription continues after the missed messages."""
        return self.before - 1


@attrs.frozen
class Retention:
    """
    The retention policy of a topic. The oldest messages are removed first.

    :ivar seconds: how long a message is kept, or None for no time limit.
    :ivar count: how many recent messages are kept, or None for no limit.
    :raises ValueError: neither limit is set, or a limit is less than 1.
    """

    seconds: int | None
    count: int | None

    def __attrs_post_init__(self) -> None:
        given = [item for item in (self.seconds, self.count) if item is not None]
        if not given or min(given) < 1:
            raise ValueError(
                "a topic needs retain_seconds or retain_max, and each must be at "
                "least 1"
            )

    def may_have_dropped_unread_messages(
        self, directory: Node | None, *, position: int, unseen_seconds: float | None
    ) -> bool:
        """
        Return True if retention may have removed a message after ``position``.

        :param directory: the topic's directory with its retained messages, or None if
            it does not exist.
        :param unseen_seconds: the time since the subscription was last known to be up
            to date, or None if unknown.
        """
        retained = _message_nodes(directory)
        seen = [node for node in retained if node.created_index <= position]
        if self.count is not None and not seen and len(retained) >= self.count:
            # The topic is at its message limit and has dropped every message that the
            # subscriber has seen, so it may have dropped unseen ones too.
            return True
        if self.seconds is None:
            return False
        safe_seconds = self.seconds * SAFE_TTL_FRACTION
        if unseen_seconds is not None and unseen_seconds < safe_seconds:
            return False
        return not any(_is_message_far_from_expiry(node, self.seconds) for node in seen)


def encode_message(text: str, unique: str) -> str:
    """Encode a message as a JSON value with a unique ID."""
    document = {"id": unique, "text": text}
    return json.dumps(document, ensure_ascii=False, separators=(",", ":"))


def decode_message(node: Node) -> Message:
    """Decode a message. A value in any other format is taken as plain text."""
    text = _parse_published_message_text(node)
    return Message(node.created_index, (node.value or "") if text is None else text)


def decode_messages(directory: Node | None) -> list[Message]:
    """Decode all messages in a topic's directory, oldest first."""
    return sorted(
        map(decode_message, _message_nodes(directory)), key=lambda item: item.offset
    )


def _parse_published_message_text(node: Node) -> str | None:
    """Extract a message's text from its JSON value, or return None if it is not one."""
    try:
        document = json.loads(node.value or "")
        if document.keys() == {"id", "text"} and isinstance(document["text"], str):
            return document["text"]
    except (ValueError, AttributeError, RecursionError):
        pass
    return None


def _is_message_far_from_expiry(node: Node, seconds: int) -> bool:
    """
    Return True if a message has so much TTL left that no newer one can have expired.

    The threshold includes a margin for clock skew between members.
    """
    if node.ttl is None or _parse_published_message_text(node) is None:
        return False
    return node.ttl - 1 > 2 * (1 - SAFE_TTL_FRACTION) * seconds


def _message_nodes(directory: Node | None) -> list[Node]:
    if directory is None:
        return []
    path = directory.key.removesuffix("/")
    return [node for node in directory.nodes if is_message(node, path)]


def is_message(node: Node, path: str) -> bool:
    """Return whether a key is a message of a topic, and not a subscriber's position."""
    return not node.dir and (node.key.rpartition("/")[0] or "/") == (path or "/")


async def read_node_and_etcd_index(client: Tree, path: str) -> tuple[Node | None, int]:
    """
    Read a key or directory (None if it is missing) and the current etcd index.

    The read is linearizable, and is retried until a member responds.
    """
    try:
        found = await read_linearizable(client, path)
    except KeyNotFound as absent:
        return None, absent.index
    return found.node, found.etcd_index


Delivery: TypeAlias = Message | Missed


class PositionLost(ClientError):
    """
    The saved position of a durable subscription is no longer valid.

    Another subscription with the same name has changed it, it was deleted, or it is
    ahead of the cluster's current index.

    .. versionadded:: 1.0
    """


@attrs.define(eq=False, repr=False)
class Subscription(Stream[Delivery]):
    """
    A stream of a topic's messages. Created by :meth:`Topic.subscribe`.

    ::

        async for item in subscription:
            match item:
                case Message(): ...
                case Missed(): ...

    Messages are fetched on demand. If the subscription falls behind the event history,
    it reads all retained messages at once.

    .. versionadded:: 1.0
    """

    _noun = "subscription"

    _client: Tree
    _path: str
    _retention: Retention
    _after: int | None = None
    _start_seconds: float | None = attrs.field(default=None, init=False)
    _watch: TreeWatch | None = attrs.field(default=None, init=False)
    _seen: int = attrs.field(default=0, init=False)
    _delivered: int = attrs.field(default=0, init=False)
    _ready: deque[Delivery] = attrs.field(factory=deque, init=False)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._path!r}>"

    @property
    def position(self) -> int:
        """The offset up to which every message was delivered or reported as missed."""
        return self._delivered if self._ready else self._seen

    @property
    def is_stale(self) -> bool:
        """True if items may be overdue; see :attr:`kvd.client.v3.Watch.is_stale`."""
        return self._watch is None or self._watch.is_stale

    def start(self) -> Deferred[int]:
        """
        Determine the offset after which messages are delivered, and fire with it.

        A subscription starts at this call or at the first call to :meth:`next`.
        """
        return self._run_exclusively(self._resolve_start_offset())

    def next(self) -> Deferred[Delivery]:
        """
        Wait for the next :class:`Message` or :class:`Missed`.

        Only one call may be pending at a time.

        :raises kvd.client.Closed: the subscription or its client was closed.
        :raises kvd.client.KeysError: the server rejected the request.
        """
        return self._run_exclusively(self._next_delivery())

    def close(self) -> None:
        """Close the subscription. An ``async for`` loop over it exits."""
        super().close()
        if self._watch is not None:
            self._watch.close()

    def _run_exclusively(self, coroutine: Coroutine[Any, Any, T]) -> Deferred[T]:
        """Run a ``start`` or ``next`` call, allowing only one at a time."""
        if self._running:
            coroutine.close()
            raise RuntimeError("another call is already waiting on this subscription")
        return self._until_closed(coroutine)

    async def _next_delivery(self) -> Delivery:
        self._check_open()
        watch = self._watch or await self._open_watch()
        while not self._ready:
            self._apply_change(await watch.next())
        item = self._ready.popleft()
        self._delivered = item.position
        return item

    async def _resolve_start_offset(self) -> int:
        if self._watch is None:
            await self._open_watch()
        return self.position

    async def _open_watch(self) -> TreeWatch:
        """
        Determine the offset at which the subscription starts, and watch from there.
        """
        self._check_open()
        position = await self._initial_position()
        start_seconds = self._client.clock.seconds()
        if position == 0:
            directory, position = await read_node_and_etcd_index(
                self._client, f"{self._path}/"
            )
            self._ready.extend(decode_messages(directory))
            self._start_seconds = start_seconds
        else:
            self._delivered = position
        self._seen = position
        self._watch = self._client.watch(
            f"{self._path}/", recursive=True, after_index=position
        )
        self._watch.assume_start_index_reached()
        return self._watch

    async def _initial_position(self) -> int:
        """Return the index to start after, or 0 to start with all retained messages."""
        if self._after is not None:
            return self._after
        # Only the cluster's current etcd index is needed. Reading a nonexistent key
        # returns it without fetching any messages.
        start_seconds = self._client.clock.seconds()
        _, index = await read_node_and_etcd_index(self._client, f"{self._path}/_now")
        self._start_seconds = start_seconds
        return index

    def _apply_change(self, change: Change) -> None:
        if isinstance(change, Relisted):
            self._catch_up_from_full_listing(change)
        else:
            earlier = (
                change.earlier if isinstance(change, LastEventOfTransaction) else ()
            )
            for event in (*earlier, change):
                node = event.node
                # Report only newly created keys. Publishers never modify a message, so
                # an update is not a publication.
                is_new = not event.removed and node.created_index == node.modified_index
                if is_new and is_message(node, self._path):
                    self._ready.append(decode_message(node))
        self._seen = change.index

    def _catch_up_from_full_listing(self, relisted: Relisted) -> None:
        if relisted.index < self._seen:
            # The index went backward, so the cluster was restored from a backup and
            # reuses offsets. Any retained message may be new.
            self._ready.append(Missed(0, relisted.index + 1))
            return
        retained = decode_messages(relisted.node)
        new = [message for message in retained if message.offset > self._seen]
        unseen_seconds = relisted.unwatched_seconds
        if unseen_seconds is None and self._start_seconds is not None:
            unseen_seconds = self._client.clock.seconds() - self._start_seconds
        if self._retention.may_have_dropped_unread_messages(
            relisted.node, position=self._seen, unseen_seconds=unseen_seconds
        ):
            before = new[0].offset if new else relisted.index + 1
            self._ready.append(Missed(self._seen, before))
        self._ready.extend(new)


@checked
@attrs.define(eq=False, repr=False)
class DurableSubscription(Subscription):
    """
    A subscription that stores its position in the cluster.

    Create one with :meth:`Topic.durable`.

    ::

        async for item in subscription:
            ...  # what is to be done about it
            await subscription.done(item)

    .. versionadded:: 1.0
    """

    _key: str = attrs.field(kw_only=True)
    _oldest: bool = attrs.field(kw_only=True)
    saved: int = attrs.field(default=0, init=False)
    """The offset saved in the cluster, up to which all messages were processed."""
    # The offsets above ``saved`` whose writes got no response, and may be applied.
    _unconfirmed: set[str] = attrs.field(factory=set, init=False)
    _saving: Semaphore = attrs.field(factory=lambda: Semaphore(1), init=False)

    def done(self, item: Delivery, *, timeout: float | None = None) -> Deferred[None]:
        """
        Record that this message and all earlier ones have been processed.

        Each call costs a write, so call it only occasionally if there are many
        messages.

        :raises PositionLost: another subscription has saved a different position.
        :raises kvd.client.ClientError: an error that cannot be retried.
        """

        async def save() -> None:
            async with self._saving:
                await self._save_position(item.position)

        return self._client.timeouts.limit_request(save, timeout, writes=True)

    async def _initial_position(self) -> int:
        while True:
            start_seconds = self._client.clock.seconds()
            try:
                found = await read_linearizable(self._client, self._key)
            except KeyNotFound as absent:
                position = 0 if self._oldest else absent.index
                if not await self._create_saved_position_key(position):
                    continue
                self._start_seconds = start_seconds
            else:
                position = _parse_position(found.node.value)
                if position > found.etcd_index:
                    raise PositionLost(
                        f"the saved position {position} is ahead of the cluster's "
                        "index; it may come from another cluster"
                    )
            self.saved = position
            return position

    async def _create_saved_position_key(self, position: int) -> bool:
        """
        Create the key that stores this subscription's offset. Return True on success.
        """
        try:
            await self._client.create(self._key, str(position))
        except KeyExists:
            return False
        except (NoResponse, Unacknowledged) as problem:
            await self._client.retries.wait(problem)
            return False
        return True

    async def _save_position(self, position: int) -> None:
        while position > self.saved:
            self._unconfirmed.add(str(position))
            try:
                # The compare-and-swap is idempotent, so it is safe to retry.
                await self._client.retries.until_response(
                    lambda: self._client.compare_and_swap(
                        self._key, str(position), prev_value=str(self.saved)
                    )
                )
            except (CompareFailed, KeyNotFound):
                await self._verify_saved_position()
            else:
                self.saved = position
                self._unconfirmed.clear()

    async def _verify_saved_position(self) -> None:
        """
        Find out why the compare-and-swap that saves the subscription's offset failed.

        An earlier attempt whose response was lost may have saved the offset already.

        :raises PositionLost: another subscription has changed the offset.
        """
        node, _ = await read_node_and_etcd_index(self._client, self._key)
        found = None if node is None else node.value
        if found in self._unconfirmed:
            self.saved = _parse_position(found)
        elif found != str(self.saved):
            raise PositionLost(
                f"the position saved in {self._key} is {found}, expected "
                f"{self.saved}; another subscriber may be using the same name"
            )


def _parse_position(value: str | None) -> int:
    if value is None or not value.isdecimal():
        raise PositionLost(f"the saved subscription position {value!r} is not a number")
    return int(value)
