"""Files and folders of a simulated disk, with what a power cut would leave of them."""

from __future__ import annotations

import attrs


@attrs.define(eq=False, repr=False)
class Inode:
    """
    The bytes of a file.

    :ivar data: the bytes that were appended.
    :ivar preallocated: number of zeros allocated behind them, which are written over as the file
        grows.
    :ivar synced: number of bytes from the start that survive a power cut.
    :ivar synced_size: the file is at least so long after one.
    :ivar unsyncable: a sync has failed, and the system takes the pages for written:
        they are read still, and later syncs say that all is well, and keep nothing
        ("fsyncgate").
    """

    data: bytearray = attrs.field(factory=bytearray)
    preallocated: int = 0
    synced: int = 0
    synced_size: int = 0
    unsyncable: bool = False

    @property
    def size(self) -> int:
        return len(self.data) + self.preallocated

    def read(self, offset: int, size: int) -> bytes:
        data = bytes(self.data[offset : offset + size])
        return data + bytes(max(0, min(size, self.size - offset) - len(data)))

    def append(self, data: bytes) -> None:
        self.data += data
        self.preallocated = max(0, self.preallocated - len(data))

    def truncate(self, size: int) -> None:
        """Make it shorter."""
        self.preallocated = max(0, size - len(self.data))
        del self.data[size:]
        self.synced = min(self.synced, size)
        self.synced_size = min(self.synced_size, size)

    def seek_to_end(self) -> None:
        """Append from now on behind what was allocated, too."""
        self.data += bytes(self.preallocated)
        self.preallocated = 0


@attrs.define(eq=False, repr=False)
class Directory:
    """
    The names in a folder: as they are seen, as they would be after a power cut, and the
    steps between.

    A step is a set of changes that happen together (``None`` removes a name).
    """

    names: dict[str, Inode] = attrs.field(factory=dict)
    durable: dict[str, Inode] = attrs.field(factory=dict)
    steps: list[dict[str, Inode | None]] = attrs.field(factory=list)

    def change(self, changes: dict[str, Inode | None]) -> None:
        self.steps.append(changes)
        apply_changes(self.names, changes)

    def sync(self) -> None:
        if self.steps:
            self.durable = dict(self.names)
            self.steps.clear()


def apply_changes(names: dict[str, Inode], changes: dict[str, Inode | None]) -> None:
    """Carry out one step."""
    for name, inode in changes.items():
        if inode is None:
            names.pop(name, None)
        else:
            names[name] = inode
