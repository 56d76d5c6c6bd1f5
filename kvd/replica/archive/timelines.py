"""
The format of a continuous backup archive.

An archive consists of *timelines*. Each is a base snapshot followed by *segments* of
Raft entries, which form a hash chain::

    20261226T140000Z-CLUSTER-RANDOM/              a timeline
        00000000.part ...                         the base snapshot
        INDEX-TIME-REVISION-0-DIGEST.base         the snapshot's checksum, written last
        INDEX-TIME-REVISION-PARENT-DIGEST.log     the entries that follow PARENT
"""

from __future__ import annotations

import hashlib
import re
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final, NamedTuple, TypeVar, cast

import attrs

from kvd.raft.codec import decode_message, encode_message
from kvd.raft.messages import ENTRIES_MAX, AppendEntries, Entry
from kvd.replica.archive.stores import ArchiveError, ObjectStore

T = TypeVar("T")
U = TypeVar("U")

OBJECT_BYTES: Final = 4 << 20
"""
The size at which a base snapshot or a batch of Raft entries is split into several
objects in the backup archive.
"""

_DOWNLOADS_MAX: Final = 16
_NO_PARENT: Final = "0"
_TIMELINE: Final = re.compile(r"[0-9]{8}T[0-9]{6}Z-[0-9a-f]+-[0-9a-f]{8}")
_LINK: Final = re.compile(r"(\d+)-(\d+)-(\d+)-(\w+)-(\w{32})\.(?:base|log)")
_MANIFEST: Final = re.compile(rb"kvd-base 1 (\d+) (\w+)\n")


class RestorePoint(NamedTuple):
    """
    A restore point: the cluster's revision and Raft index at a moment in time.

    The points of one cluster history sort in the order they occurred.

    :ivar revision: the v3 revision.
    :ivar log_index: the Raft index of the last applied entry.
    :ivar time_ns: a time at which this state was current, in ns since the epoch.
    """

    revision: int
    log_index: int
    time_ns: int

    def __str__(self) -> str:
        return f"{format_time(self.time_ns)} (revision {self.revision})"


def format_time(time_ns: int) -> str:
    """Format a time as in RFC 3339, rounded down to milliseconds."""
    seconds, milliseconds = divmod(time_ns // 10**6, 1000)
    return time.strftime(f"%Y-%m-%dT%H:%M:%S.{milliseconds:03}Z", time.gmtime(seconds))


class HashChainLink(NamedTuple):
    """
    The metadata in the file name of a base snapshot or log segment in the archive.

    Each name includes the digest of the preceding object, so the names form a hash
    chain.

    :ivar point: the cluster's state after this object is applied. If a batch of entries
        is split into several segments, only the last has a time and a revision; they
        are 0 in the others.
    :ivar parent: the digest of the preceding object.
    """

    point: RestorePoint
    parent: str
    digest: str

    @classmethod
    def for_archive_object(
        cls, timeline: str, point: RestorePoint, parent: str, data: bytes
    ) -> HashChainLink:
        """
        Compute the digest of a backup object, and return the link that names it.

        The digest covers the timeline's name, the restore point, the preceding object's
        digest and the content.
        """
        digest = hashlib.sha256(f"{timeline} {tuple(point)} {parent}\n".encode())
        digest.update(data)
        return cls(point, parent, digest.hexdigest()[:32])

    @property
    def name(self) -> str:
        revision, index, time_ns = self.point
        kind = "base" if self.parent == _NO_PARENT else "log"
        return f"{index:020}-{time_ns}-{revision}-{self.parent}-{self.digest}.{kind}"


@attrs.frozen
class BackupTimeline:
    """
    A base snapshot and its log segments, as listed in the archive but not downloaded.

    :ivar chain: the base snapshot, then the segments that continue it without a gap.
        Empty if the base is missing.
    :ivar end: the newest restore point that any object names, even after a gap.
    """

    name: str
    chain: tuple[HashChainLink, ...]
    end: RestorePoint

    @property
    def cluster_id(self) -> int:
        return int(self.name.split("-")[1], 16)

    @property
    def start_point(self) -> RestorePoint:
        return self.chain[0].point if self.chain else self.end

    @property
    def is_intact(self) -> bool:
        """Whether the base snapshot and all log segments up to ``end`` are present."""
        return bool(self.chain) and self.chain[-1].point == self.end


def timeline_names(store: ObjectStore) -> list[str]:
    """List the archive's backup directories (one per base snapshot), oldest first."""
    return sorted(filter(_TIMELINE.fullmatch, store.list_directories()))


def read_timeline(store: ObjectStore, name: str) -> BackupTimeline:
    """
    List the objects of one backup (a base snapshot and later log segments).

    The result has the unbroken sequence of objects that leads from the base snapshot to
    the newest reachable state. No content is downloaded.
    """
    links = [
        HashChainLink(
            RestorePoint(int(match[3]), int(match[1]), int(match[2])),
            match[4],
            match[5],
        )
        for match in map(_LINK.fullmatch, store.list_objects(name))
        if match
    ]
    children: dict[str, list[HashChainLink]] = {}
    for link in links:
        children.setdefault(link.parent, []).append(link)
    reachable = children.pop(_NO_PARENT, [])
    # Find all backup objects that are connected to the base snapshot, breadth first:
    # the loop appends each object's successors to the list.
    for link in reachable:
        reachable += children.pop(link.digest, [])
    by_digest = {link.digest: link for link in reachable}
    chain, digest = [], max(reachable).digest if reachable else _NO_PARENT
    while digest in by_digest:
        chain.append(by_digest.pop(digest))
        digest = chain[-1].parent
    end = max((link.point for link in links), default=RestorePoint(0, 0, 0))
    return BackupTimeline(name, tuple(reversed(chain)), end)


def read_timelines(store: ObjectStore) -> list[BackupTimeline]:
    """List every non-empty backup (base snapshot and log segments), oldest first."""
    found = prefetch_in_threads(
        lambda name: read_timeline(store, name), timeline_names(store)
    )
    return [timeline for timeline in found if timeline.end.time_ns]


def prefetch_in_threads(fetch: Callable[[T], U], items: Iterable[T]) -> Iterator[U]:
    """Like ``map``, but run a bounded number of calls in advance, in threads."""
    pending: deque[Future[U]] = deque()
    with ThreadPoolExecutor(_DOWNLOADS_MAX) as pool:
        for item in items:
            pending.append(pool.submit(fetch, item))
            if len(pending) == _DOWNLOADS_MAX:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()


class BaseSnapshotWriter:
    """
    Starts a new backup timeline by uploading its base snapshot. The methods block.

    :param nonce: 32 random bits that make the timeline's name unique.
    :ivar link: the base snapshot's link in the hash chain. Log segments can name it as
        their parent before the upload is complete.
    """

    def __init__(
        self, store: ObjectStore, point: RestorePoint, *, cluster_id: int, nonce: int
    ) -> None:
        self.timeline = (
            f"{_timeline_name_prefix(point.time_ns)}-{cluster_id:x}-{nonce:08x}"
        )
        self.link = HashChainLink.for_archive_object(
            self.timeline, point, _NO_PARENT, b""
        )
        self.size = 0
        self._store = store
        self._parts = 0
        self._may_be_complete = False
        self._checksum = hashlib.sha256(self.link.name.encode())

    def write(self, chunks: Sequence[bytes]) -> None:
        """Upload the next part of the base snapshot to the archive."""
        part = b"".join(chunks)
        self._store.put(self.timeline, f"{self._parts:08}.part", part)
        self._checksum.update(part)
        self._parts += 1
        self.size += len(part)

    def finish(self) -> None:
        """
        Mark the base snapshot as complete by uploading its part count and checksum.
        """
        manifest = f"kvd-base 1 {self._parts} {self._checksum.hexdigest()}\n"
        # From here on the snapshot's parts must not be deleted: uploading the checksum
        # completes the snapshot, and may take effect even if it reports a failure.
        self._may_be_complete = True
        self._store.put(self.timeline, self.link.name, manifest.encode())

    def discard(self) -> None:
        """Delete the uploaded parts of a base snapshot that was never completed."""
        if not self._may_be_complete:
            names = self._store.list_objects(self.timeline)
            parts = [name for name in names if name.endswith(".part")]
            self._store.delete(self.timeline, parts)


def _timeline_name_prefix(time_ns: int) -> str:
    return time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time_ns // 10**9))


def read_base_snapshot(
    store: ObjectStore,
    timeline: BackupTimeline,
    map_parts: Callable[
        [Callable[[int], bytes], range], Iterator[bytes]
    ] = prefetch_in_threads,
) -> Iterator[bytes]:
    """
    Download a base snapshot from the archive, yielding its parts in order.

    :param map_parts: ``prefetch_in_threads``, or ``map`` to hold only one part in
        memory at a time.
    :raises ArchiveError: the snapshot is missing or corrupt. A checksum mismatch is
        raised only after the last part.
    """
    if not timeline.chain:
        raise ArchiveError("its base snapshot is missing")
    name = timeline.chain[0].name
    manifest = _MANIFEST.fullmatch(store.get(timeline.name, name))
    if manifest is None:
        raise ArchiveError(f"{name} is corrupt, or from a newer kvd release")
    checksum = hashlib.sha256(name.encode())
    for part in map_parts(
        lambda number: store.get(timeline.name, f"{number:08}.part"),
        range(int(manifest[1])),
    ):
        checksum.update(part)
        yield part
    if checksum.hexdigest().encode() != manifest[2]:
        raise ArchiveError("its base snapshot does not match its checksum")


def has_all_snapshot_parts(store: ObjectStore, timeline: BackupTimeline) -> bool:
    """Return whether all parts of a backup's base snapshot exist in the archive."""
    if not timeline.chain:
        return False
    manifest = _MANIFEST.fullmatch(store.get(timeline.name, timeline.chain[0].name))
    parts = sum(name.endswith(".part") for name in store.list_objects(timeline.name))
    return manifest is not None and parts >= int(manifest[1])


def _has_valid_base_snapshot(store: ObjectStore, timeline: BackupTimeline) -> bool:
    """Download a base snapshot one part at a time; return whether it is intact."""
    try:
        deque(read_base_snapshot(store, timeline, map), maxlen=0)
    except ArchiveError:
        return False
    return True


def upload_log_entries(
    store: ObjectStore,
    timeline: str,
    parent: HashChainLink,
    entries: Sequence[Entry],
    point: RestorePoint,
) -> HashChainLink:
    """
    Upload Raft entries to a backup as one or more log segments; return the last link.

    With no entries, an empty segment is uploaded, which records that the backup was
    still up to date at a later time.

    :param parent: the backup's last object so far.
    :param point: the cluster's state after the entries.
    """
    start = size = 0
    for end, entry in enumerate(entries, 1):
        size += len(entry.data)
        if (size >= OBJECT_BYTES or end - start == ENTRIES_MAX) and end < len(entries):
            partial = RestorePoint(0, entry.index, 0)
            parent = _upload_log_segment(
                store, timeline, parent, entries[start:end], partial
            )
            start, size = end, 0
    return _upload_log_segment(store, timeline, parent, entries[start:], point)


def _upload_log_segment(
    store: ObjectStore,
    timeline: str,
    parent: HashChainLink,
    entries: Sequence[Entry],
    point: RestorePoint,
) -> HashChainLink:
    term, after = entries[-1].term if entries else 0, parent.point.log_index
    data = encode_message(AppendEntries(0, 0, term, after, 0, tuple(entries), 0))
    link = HashChainLink.for_archive_object(timeline, point, parent.digest, data)
    store.put(timeline, link.name, data)
    return link


def read_log_segment(
    store: ObjectStore, timeline: str, link: HashChainLink
) -> tuple[Entry, ...]:
    """
    Download a log segment from the archive, verify it, and return its Raft entries.

    :raises ArchiveError: the segment is missing, truncated or corrupt.
    """
    data = store.get(timeline, link.name)
    if (
        HashChainLink.for_archive_object(timeline, link.point, link.parent, data)
        != link
    ):
        raise ArchiveError(f"{link.name} is truncated or corrupt")
    return cast(AppendEntries, decode_message(data)).entries


def delete_expired_timelines(
    store: ObjectStore, cluster_id: int, cutoff_ns: int
) -> None:
    """
    Delete the backups that are not needed to restore to ``cutoff_ns`` or later.

    Only the given cluster's backups (timelines) are considered. One is deleted only if
    it ended before the cutoff, and a later one with a valid base snapshot had started
    by then. The last backup before an outage therefore survives.
    """
    has_successor = False
    unverified: list[BackupTimeline] = []
    for name in reversed(timeline_names(store)):
        if name >= _timeline_name_prefix(cutoff_ns) or f"-{cluster_id:x}-" not in name:
            continue
        timeline = read_timeline(store, name)
        is_expired = timeline.end.time_ns < cutoff_ns
        # Verifying a base snapshot means downloading it, so do that only when it would
        # allow an older backup to be deleted.
        while is_expired and unverified and not has_successor:
            has_successor = _has_valid_base_snapshot(store, unverified.pop())
        if is_expired and has_successor:
            # Delete the object that marks the base snapshot as complete first, so that
            # an interrupted deletion leaves no backup that looks restorable.
            store.delete(name, [link.name for link in timeline.chain[:1]])
            store.delete(name, store.list_objects(name))
        elif timeline.is_intact:
            unverified.append(timeline)
