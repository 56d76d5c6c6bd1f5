"""
Presents an archive of format version 1 in the current format, so that it can be read.

Version 1 has the same base snapshots and segments, but no claims, and other names::

    20261226T140000Z-CLUSTER-RANDOM/              a timeline
        00000000.part ...                         the base snapshot
        INDEX-TIME-REVISION-0-DIGEST.base         "kvd-base 1 PARTS SHA256"
        INDEX-TIME-REVISION-PARENT-DIGEST.log     the entries that follow PARENT

Its timelines have no owner, so they appear as generation 0, like saved backups. Digests
cover the names, so each must be computed again, and listing a timeline downloads its
segments. An object that fails its own check keeps its digest, and so fails the new one.
"""

import hashlib
import re
from collections import defaultdict, deque
from collections.abc import Sequence
from datetime import datetime
from functools import partial
from typing import Final, NamedTuple

import attrs

from kvd.errors import ArchiveCorrupt
from kvd.features.backup.archive.stores import ObjectStore
from kvd.features.backup.archive.timelines import (
    HashChainLink,
    Position,
    TimelineName,
    prefetch,
)

_TIMELINE: Final = re.compile(r"(\d{8}T\d{6}Z)-([0-9a-f]++)-([0-9a-f]{8})")
_LINK: Final = re.compile(r"(\d++)-(\d++)-(\d++)-(\w++)-(\w{32})\.(?:base|log)")
_NO_PARENT: Final = "0"


class _StoredLink(NamedTuple):
    """The name of a base snapshot or a segment in version 1, and its fields."""

    name: str
    link: HashChainLink

    @classmethod
    def parse(cls, match: re.Match[str]) -> _StoredLink:
        index, time_ns, revision = map(int, match.group(1, 2, 3))
        position = Position(index, time_ns // 10**6, revision=revision, time_ns=time_ns)
        return cls(match[0], HashChainLink(position, match[4], match[5]))

    def matches(self, timeline: str, data: bytes) -> bool:
        position, parent, digest = self.link
        fields = f"{timeline} {tuple(position.point)} {parent}\n"
        return hashlib.sha256(fields.encode() + data).hexdigest()[:32] == digest


@attrs.define(eq=False)
class Version1Adapter:
    """
    An :class:`ObjectStore` that translates the version 1 timelines of another.

    Everything else passes through. A timeline must be listed before it is read.
    """

    _store: ObjectStore
    # The stored names of timelines and of their objects, by their translated names.
    _timelines: dict[str, str] = attrs.field(factory=dict, init=False)
    _objects: dict[str, dict[str, str]] = attrs.field(factory=dict, init=False)

    def list_directories(self) -> list[str]:
        return list(map(self._translate_directory, self._store.list_directories()))

    def list_objects(
        self, directory: str, after: str = "", limit: int | None = None
    ) -> list[str]:
        if directory not in self._timelines:
            return self._store.list_objects(directory, after, limit)
        if not self._objects.get(directory):
            self._objects[directory] = self._translate_objects(directory)
        return sorted(name for name in self._objects[directory] if name > after)[:limit]

    def get(self, directory: str, name: str) -> bytes:
        if directory not in self._timelines:
            return self._store.get(directory, name)
        stored = self._objects[directory].get(name, name)
        data = self._store.get(self._timelines[directory], stored)
        if name.endswith(".base"):
            return self._translate_manifest(directory, name, data)
        return data

    def put(self, directory: str, name: str, data: bytes) -> None:
        self._store.put(directory, name, data)

    def delete(self, directory: str, names: Sequence[str]) -> None:
        self._store.delete(directory, names)

    def _translate_directory(self, stored: str) -> str:
        if not (match := _TIMELINE.fullmatch(stored)):
            return stored
        start_ms = int(datetime.fromisoformat(match[1]).timestamp()) * 1000
        name = str(TimelineName(0, start_ms, int(match[2], 16), int(match[3], 16)))
        self._timelines[name] = stored
        return name

    def _translate_objects(self, directory: str) -> dict[str, str]:
        """Return the stored names of a timeline's objects, by their new names."""
        timeline = self._timelines[directory]
        names = self._store.list_objects(timeline)
        links = [_StoredLink.parse(it) for it in map(_LINK.fullmatch, names) if it]
        # An object after a gap keeps its digests, so that a restore reports the gap.
        translated = {stored.name: stored.link for stored in links}
        digests = {_NO_PARENT: _NO_PARENT}
        reachable = _parents_first(links)
        contents = prefetch(partial(self._read_digested, timeline), reachable)
        for stored, data in zip(reachable, contents, strict=True):
            link = stored.link._replace(parent=digests[stored.link.parent])
            if stored.matches(timeline, data):
                link = link.for_archive_object(
                    directory, link.position, link.parent, data
                )
            translated[stored.name], digests[stored.link.digest] = link, link.digest
        parts = {name: name for name in names if name.endswith(".part")}
        return parts | {link.name: stored for stored, link in translated.items()}

    def _read_digested(self, timeline: str, stored: _StoredLink) -> bytes:
        """Return the content that a link's digest covers, which a base has none of."""
        is_base = stored.link.parent == _NO_PARENT
        return b"" if is_base else self._store.get(timeline, stored.name)

    def _translate_manifest(self, directory: str, name: str, manifest: bytes) -> bytes:
        """Check a base snapshot, and return the manifest that fits its new name."""
        objects = self._objects[directory]
        parts = sorted(part for part in objects if part.endswith(".part"))
        old, new = hashlib.sha256(objects[name].encode()), hashlib.sha256(name.encode())
        for part in parts:
            data = self._store.get(self._timelines[directory], part)
            old.update(data)
            new.update(data)
        if manifest != f"kvd-base 1 {len(parts)} {old.hexdigest()}\n".encode():
            raise ArchiveCorrupt("its base snapshot does not match its checksum")
        return f"kvd-base 2 {len(parts)} {new.hexdigest()}\n".encode()


def _parents_first(links: Sequence[_StoredLink]) -> list[_StoredLink]:
    """Return the links that are connected to the base, each after its parent."""
    children = defaultdict(list)
    for stored in links:
        children[stored.link.parent].append(stored)
    ordered, pending = [], deque(children.pop(_NO_PARENT, []))
    while pending:
        ordered.append(stored := pending.popleft())
        pending += children.pop(stored.link.digest, [])
    return ordered
