"""Reads and writes a v2 key tree for a migration, an export or an import."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

import attrs

from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.clients import (
    ClusterClients,
    KeyFilter,
    run_concurrently,
    try_import,
)
from kvd.cli.kvctl.transfer.hidden_keys import HiddenNames
from kvd.cli.kvctl.transfer.records import (
    MARKER,
    REPLACEMENT,
    Record,
    Revisions,
    encode_with_replacement,
    record_of_v2_node,
)
from kvd.client import BadResponse, CompareFailed
from kvd.client.v2 import (
    Event,
    EventIndexCleared,
    KeyExists,
    KeyNotFound,
    Node,
    NotADirectory,
    NotAFile,
    Response,
    Watch,
)
from kvd.client.values import Text

# The v2 key that marks a cluster as a migration's target. The leading underscore hides
# it from listings.
_MARKER = f"/_{MARKER}"
# The key that is imported, and then deleted, to raise the etcd index.
_INDEX_KEY = "/_kvctl-import"
type _Write = Callable[..., Awaitable[Response]]


@attrs.define(eq=False)
class V2Store:
    """
    A v2 key or directory, with all of its descendants.

    :cvar history_length: number of events that a server keeps by default.
    :param top: the root, or another key. A trailing slash affects only permissions.
    :param hidden: the hidden keys to read by name, unless they are listed.
    :ivar lists_hidden: True to let the cluster list its hidden keys.
    :ivar size: number of keys that the current scan has found so far.
    """

    supports_partial_reads = False
    history_length = 1000

    _clients: ClusterClients
    _top: str = "/"
    _hidden: HiddenNames = attrs.field(factory=HiddenNames)
    lists_hidden: bool = attrs.field(default=False, kw_only=True)
    size: int = attrs.field(default=0, init=False)

    @property
    def display_name(self) -> str:
        return "v2" if self._top == "/" else f"v2 {self._top}"

    @property
    def is_subtree(self) -> bool:
        """
        True if only a subtree of the v2 keys is transferred.

        The etcd index then also advances with changes to keys outside the subtree.
        """
        return self._top != "/"

    async def cluster_id(self) -> str:
        return (await self._clients.send(self._clients.v2.get, "/")).cluster_id

    async def read_migration_marker(self) -> tuple[int, str]:
        """
        Return the current index, and the value of the migration's marker key or "".

        That key marks a cluster as the target of an unfinished migration.
        """
        try:
            found = await self._clients.send(self._clients.v2.get, _MARKER, quorum=True)
        except KeyNotFound as absent:
            return absent.index, ""
        return found.etcd_index, found.node.value or ""

    async def write_migration_marker(self, cluster_id: str) -> None:
        """
        Mark this cluster as the target of an unfinished migration from ``cluster_id``.

        An empty ``cluster_id`` deletes the marker key.
        """
        if cluster_id:
            await self._clients.send(self._clients.v2.set, _MARKER, cluster_id)
        else:
            await self._delete_key(_MARKER)

    async def import_migration_marker(self, cluster_id: str, index: int) -> bool:
        """
        Write the key that marks a migration's target, with the given etcd index.

        This uses kvd's import API. Return False if the cluster does not support it.
        """
        revisions = Revisions(index, index)
        marker = Record(_MARKER.encode(), cluster_id.encode(), revisions=revisions)
        return await try_import(self._import_record(marker))

    async def raise_index(self, index: int, readable_key: bytes) -> bool:
        """
        Raise the etcd index to ``index`` if it is lower, which needs kvd's import API.

        :param readable_key: a key that the user may read. It need not exist.
        :returns: False if the index stays lower.
        """
        try:
            current = (await self._get(readable_key, is_recursive=False)).etcd_index
        except (KeyNotFound, NotADirectory) as absent:
            current = absent.index
        if current >= index:
            return True
        record = Record(_INDEX_KEY.encode(), b"", revisions=Revisions(index, index))
        if not await try_import(self._import_record(record)):
            return False
        await self._delete_key(_INDEX_KEY)
        return True

    async def compact(self) -> None:
        """Do nothing, because the v2 event history cannot be compacted on request."""

    def is_directory(self, record: Record) -> bool:
        return record.key.endswith(b"/")

    async def count(self) -> int:
        return 0

    async def has_keys(self) -> bool:
        """Return whether the top directory has any content."""
        found = await self._get(self._top, is_recursive=False)
        return bool(await self._children(found.node, is_loaded=False))

    def records(self, _: KeyFilter = None) -> AsyncIterator[Record]:
        """Yield the tree's records, in as few requests as the size limit allows."""
        return self._walk(Node(self._top, dir=True), is_loaded=False, piecewise=False)

    async def snapshot(self, *, piecewise: bool) -> tuple[int, AsyncIterator[Record]]:
        """
        Return the current index, and the records at that index.

        :param piecewise: True to read one directory per request instead, each at the
            time when the iteration reaches it.
        :raises KeyNotFound: if the top key does not exist.
        """
        found = await self._get(self._top, is_recursive=not piecewise)
        records = self._walk(found.node, is_loaded=not piecewise, piecewise=piecewise)
        return found.etcd_index, records

    async def _walk(
        self, top: Node, *, is_loaded: bool, piecewise: bool
    ) -> AsyncIterator[Record]:
        """
        Yield the records of a tree, reading the directories that are not loaded yet.

        Children are sorted by key, with a trailing slash for directories. This yields
        all keys in byte order, the same order as the v3 API. Expired nodes that the
        server has not deleted yet are skipped, with their descendants.
        """
        self.size = 0
        now = self._clients.v3.clock.seconds
        # A stack of (node, whether its descendants are loaded, time when it was read).
        stack = [(top, is_loaded, now())]
        while stack:
            node, is_recursive, read = stack.pop()
            if node.dir and not is_recursive:
                key = self._top if node is top else node.key
                found = await self._read(key, is_recursive=not piecewise)
                read = now()
                if found is not None:
                    node, is_recursive = found
                    self.size += sum(1 for _ in node.walk())
                # If the directory's name has invalid UTF-8, the server returned an
                # altered name that cannot be looked up. Keep such a directory, since it
                # may still exist.
                elif REPLACEMENT not in node.key:
                    continue
            ttl = (node.ttl or 0) - int(now() - read) if node.expiration else None
            if ttl is not None and ttl <= 0:
                continue
            if node.key != "/":
                yield attrs.evolve(_node_to_record(node), ttl=ttl)
            if node.dir:
                children = await self._children(node, is_loaded=is_recursive)
                stack.extend((*child, read) for child in reversed(children))

    async def _children(
        self, directory: Node, *, is_loaded: bool
    ) -> list[tuple[Node, bool]]:
        """Return the sorted children, each with whether its descendants are loaded."""
        found = [(node, is_loaded) for node in directory.nodes if node.key != _MARKER]

        async def look_up(key: str) -> None:
            if child := await self._read(key, is_recursive=True):
                found.append(child)

        if self.lists_hidden:
            for node, _ in found:
                self._hidden.add(node.key)
        elif names := self._hidden.in_directory(directory.key):
            await run_concurrently(names, look_up)
        return sorted(found, key=lambda child: _key_bytes(child[0]))

    async def _get(self, key: Text, *, is_recursive: bool) -> Response:
        send, client = self._clients.send, self._clients.v2
        if self.lists_hidden:
            return await send(client.export_node, key, recursive=is_recursive)
        return await send(client.get, key, quorum=True, recursive=is_recursive)

    async def _read(self, key: Text, *, is_recursive: bool) -> tuple[Node, bool] | None:
        """
        Read a node, recursively if requested and if the response is not too large.

        Return the node and whether the read was recursive, or None if the key does not
        exist.
        """
        try:
            found = await self._get(key, is_recursive=is_recursive)
        except KeyNotFound:
            return None
        # The response is too large for the client, so read one level at a time.
        except BadResponse:
            if not is_recursive:
                raise
            return await self._read(key, is_recursive=False)
        return found.node, is_recursive

    async def find(self, key: bytes) -> Record | None:
        """
        Read one key, or a directory without its contents. Return None if it is missing.
        """
        found = await self._read(key, is_recursive=False)
        if found is None:
            return None
        node, _ = found
        return _node_to_record(node)

    async def read_keys(self, keys: Sequence[bytes]) -> list[Record]:
        """Read the given keys, skipping missing keys and directories."""
        found: list[Record] = []

        async def find(key: bytes) -> None:
            with suppress(NotADirectory):
                record = await self.find(key)
                if record is not None and record.key == key:
                    found.append(record)

        await run_concurrently(keys, find)
        return found

    def watch(self, after: int) -> Watch:
        return self._clients.v2.watch(
            self._top, recursive=True, after_index=after, relist=False
        )

    watch_expiries = watch

    async def is_expiry(self, event: Event) -> bool:
        return event.action == "expire"

    def decode_event(self, event: Event) -> tuple[int, tuple[Record, ...]]:
        record = _node_to_record(event.node)
        return event.index, (Record(record.key, None) if event.removed else record,)

    async def write(self, records: tuple[Record, ...]) -> None:
        # Write directories with a TTL first, or their keys would create them without
        # one.
        expiring = [it for it in records if self.is_directory(it) and it.ttl]
        for directory in expiring:
            await self._write_record(directory)
        await run_concurrently(
            [it for it in records if it not in expiring], self._write_record
        )

    async def create(self, record: Record) -> Record | None:
        """Create a key and return None, or return the record that already exists."""
        client = self._clients.v2
        while True:
            with suppress(KeyExists):
                await self._send_record(record, client.create, client.mkdir)
                return None
            # Try again if the existing key has been deleted in the meantime.
            if (existing := await self.find(record.key)) is not None:
                return existing

    async def replace(self, record: Record, existing: Record) -> None:
        """Overwrite an existing key. An existing directory keeps its contents."""
        client = self._clients.v2
        to_dir = client.update_dir if self.is_directory(existing) else client.set_dir
        # A repetition could undo what another client has written in the meantime.
        await self._send_record(record, client.set, to_dir, once=True)

    async def has_value(self, record: Record) -> bool:
        """
        Return whether a key has exactly this value, by swapping it for the same value.

        Unlike a read, this works for values that are not valid UTF-8.
        """
        swap = partial(self._clients.v2.compare_and_swap, prev_value=record.value)
        try:
            await self._send_record(record, swap)
        except CompareFailed:
            return False
        return True

    async def import_records(self, records: tuple[Record, ...]) -> None:
        """
        Write records through kvd's import API, which preserves their source indexes.
        """
        # Apply deletions first, because one may delete a parent directory of an
        # imported key.
        await self.write(tuple(record for record in records if record.value is None))
        kept = [record for record in records if record.value is not None]
        await run_concurrently(kept, self._import_record)

    async def _import_record(self, record: Record) -> None:
        await self._clients.send(
            self._clients.v2.import_node,
            record.key,
            None if self.is_directory(record) else record.value,
            created_index=record.revisions.created,
            modified_index=record.revisions.modified,
            ttl=None if record.ttl is None else max(1, record.ttl),
        )

    async def _write_record(self, record: Record) -> None:
        if record.value is None:
            await self._delete_key(record.key)
            return
        created, modified, _ = record.revisions
        if modified > created and not self.is_directory(record):
            # Try an update first, because unlike a set it keeps the key's createdIndex.
            with suppress(KeyNotFound):
                await self._send_record(record, self._clients.v2.update)
                return
        try:
            await self._send_record(record, self._clients.v2.set)
        except NotAFile:
            if not record.key.endswith(b"/"):
                raise
            existing = await self.find(record.key)
            if existing is not None and not existing.matches(record):
                # etcd cannot change this directory's TTL, so delete the directory and
                # let the next comparison recreate it.
                await self._delete_key(record.key)

    async def _send_record(
        self,
        record: Record,
        to_key: _Write,
        to_dir: _Write | None = None,
        *,
        once: bool = False,
    ) -> None:
        """Write a record with a client method. ``to_dir`` defaults to ``set_dir``."""
        send = self._clients.send_once if once else self._clients.send
        # Use a TTL of at least 1 second, because 0 would mean no expiry.
        ttl = None if record.ttl is None else max(1, record.ttl)
        if record.key.endswith(b"/"):
            to_dir = to_dir or self._clients.v2.set_dir
            await send(to_dir, record.key, ttl=ttl)
        else:
            await send(to_key, record.key, record.value, ttl=ttl)

    async def _delete_key(self, key: Text) -> None:
        with suppress(KeyNotFound):
            await self._clients.send(self._clients.v2.delete, key, recursive=True)


class V2AsV3Store(V2Store):
    """
    A v2 tree presented as v3 keys, as ``etcdctl migrate`` would convert it.

    Names and values are unchanged, and directories and TTLs are dropped. A v3 key is
    deleted when its v2 key is deleted.
    """

    async def records(self, _: KeyFilter = None) -> AsyncIterator[Record]:
        async for record in super().records():
            if not record.key.endswith(b"/"):
                yield attrs.evolve(record, ttl=None)

    async def read_keys(self, keys: Sequence[bytes]) -> list[Record]:
        found = await super().read_keys(keys)
        return [attrs.evolve(record, ttl=None) for record in found]

    def decode_event(self, event: Event) -> tuple[int, tuple[Record, ...]]:
        if event.removed and event.node.dir:
            # The deletion event of a directory does not list the keys in it. Report the
            # history as lost, which makes the migration compare all keys again.
            raise EventIndexCleared(
                EventIndexCleared.CODE, "a directory was removed", event.node.key, 0
            )
        index, records = super().decode_event(event)
        keys = (record for record in records if not self.is_directory(record))
        return index, tuple(attrs.evolve(record, ttl=None) for record in keys)


def normalize_prefix(text: str) -> str:
    """
    Normalize a v2 prefix to have a leading slash and no trailing slash.

    :raises CommandError: if the prefix is not a valid key.
    """
    names = text.strip("/").split("/")
    if names != [""] and any(name in {"", ".", ".."} for name in names):
        raise CommandError(
            f"--prefix {text} must not have an empty, . or .. path component"
        )
    try:
        text.encode()
    except UnicodeEncodeError:
        raise CommandError("--prefix must be valid UTF-8") from None
    return "/" + "/".join(names)


def _key_bytes(node: Node) -> bytes:
    """Return a node's key as bytes, with a trailing slash for a directory."""
    return encode_with_replacement(node.key) + (b"/" if node.dir else b"")


def _node_to_record(node: Node) -> Record:
    ttl = node.ttl if node.expiration else None
    revisions = Revisions(node.created_index, node.modified_index)
    return record_of_v2_node(node.key, node.value or "", node.dir, ttl, revisions)
