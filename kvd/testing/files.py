"""The files and directories of a simulated disk, with their durable state."""

import attrs


@attrs.define(eq=False, repr=False)
class Inode:
    """
    The contents of a simulated file.

    :ivar data: the bytes that were appended.
    :ivar preallocated: the number of zero bytes after the data, which appends
        overwrite.
    :ivar synced: the length of the prefix that survives a power loss.
    :ivar synced_size: the minimum file size after a power loss.
    :ivar unsyncable: True after a failed fsync. The kernel then treats the dirty pages
        as clean, so they remain readable, and later fsyncs succeed without persisting
        them ("fsyncgate").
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
        """Truncate the file to ``size`` bytes."""
        self.preallocated = max(0, size - len(self.data))
        del self.data[size:]
        self.synced = min(self.synced, size)
        self.synced_size = min(self.synced_size, size)

    def seek_to_end(self) -> None:
        """Treat the preallocated zeros as data, so that appends go after them."""
        self.data += bytes(self.preallocated)
        self.preallocated = 0


@attrs.define(eq=False, repr=False)
class SimulatedDirectory:
    """
    A simulated directory, with its current entries and those that survive a power loss.

    :ivar names: the current entries.
    :ivar durable: the entries as of the last directory fsync.
    :ivar steps: the operations since then, each an atomic set of changes in which
        ``None`` removes a name.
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
    """Apply one atomic set of changes to a directory's entries."""
    for name, inode in changes.items():
        if inode is None:
            names.pop(name, None)
        else:
            names[name] = inode
