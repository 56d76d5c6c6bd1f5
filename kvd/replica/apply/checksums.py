"""
Collects the state checksums that members exchange through the Raft log.

A corruption check starts with a request entry. Every member applies it at the same
index, computes the checksum of its state at that index, and proposes a report entry.
Integers are big-endian, and field sizes are in bytes::

    version:1 kind:1                                kind 1: check request
    version:1 kind:1 request_index:8 checksum:16    kind 2: checksum report

These entries do not change any state machine. This format belongs to the first feature
level. A new version or checksum algorithm would need a new feature level.
"""

import hashlib
import struct
from collections.abc import Iterable
from typing import Final

from kvd.store.state_machine import (
    ChecksumSteps,
    SnapshotSection,
    StateMachine,
    is_checksummable,
)

NAME: Final = "checksums"
CHECKSUM_BYTES: Final = 16
# The version of both the checksum algorithm and the Raft entries that carry checksums.
_VERSION: Final = 1
_KIND_REQUEST, _KIND_REPORT = 1, 2
_REPORT = struct.Struct(f">BBQ{CHECKSUM_BYTES}s")

CHECK_REQUEST: Final = bytes((_VERSION, _KIND_REQUEST))


def encode_checksum_report(request_index: int, checksum: bytes) -> bytes:
    """
    Encode the entry body in which a member reports its state checksum.

    :param request_index: the Raft index of the check request.
    """
    return _REPORT.pack(_VERSION, _KIND_REPORT, request_index, checksum)


class ChecksumReports:
    """
    The latest corruption check in the Raft log, and the checksums reported for it.

    :ivar ignore_through: check requests up to this Raft index were made before this
        process started, and are ignored.
    :ivar request_index: the Raft index of the latest check request, or 0.
    :ivar checking: a generator that computes this member's checksum. The node takes it
        from here and runs it.
    :ivar by_member: the reported checksums, by member ID.
    :ivar mismatch_seen: whether this member disagreed with the majority in the previous
        check.
    """

    def __init__(self) -> None:
        self.ignore_through = 0
        self.reset()

    def reset(self) -> None:
        """
        Discard the corruption check in progress, since a snapshot replaced the state.
        """
        self.request_index = 0
        self.checking: ChecksumSteps | None = None
        self.by_member: dict[int, bytes] = {}
        self.mismatch_seen = False

    def apply(
        self,
        *,
        index: int,
        member_id: int,
        body: bytes,
        machines: Iterable[StateMachine],
    ) -> None:
        """
        Apply an entry that requests a corruption check or reports a member's checksum.

        Entries of an unknown version are ignored.

        :param member_id: the member that proposed the entry.
        """
        if body == CHECK_REQUEST:
            if index > self.ignore_through:
                self.request_index = index
                self.checking = checksum_state_machines(machines)
                self.by_member = {}
        elif len(body) == _REPORT.size:
            version, kind, request_index, checksum = _REPORT.unpack(body)
            is_report = version == _VERSION and kind == _KIND_REPORT
            if is_report and request_index == self.request_index:
                self.by_member[member_id] = checksum


def checksum_state_machines(machines: Iterable[StateMachine]) -> ChecksumSteps:
    """Capture all state machines now, and compute their checksum incrementally."""
    parts = {
        machine.name: (
            machine.compute_checksum()
            if is_checksummable(machine)
            else _checksum_snapshot_section(machine.snapshot())
        )
        for machine in machines
    }
    return _combine_checksums(parts)


def _combine_checksums(parts: dict[str, ChecksumSteps]) -> ChecksumSteps:
    total = hashlib.sha256()
    for name in sorted(parts):
        checksum = yield from parts.pop(name)
        total.update(f"{name} {checksum.hex()}\n".encode())
    return total.digest()[:CHECKSUM_BYTES]


def _checksum_snapshot_section(section: SnapshotSection) -> ChecksumSteps:
    """
    Compute a state machine's checksum by hashing its snapshot data, chunk by chunk.
    """
    total = hashlib.sha256()
    for chunk in section.chunks:
        total.update(chunk)
        yield
    return total.digest()
