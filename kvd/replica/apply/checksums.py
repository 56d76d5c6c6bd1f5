"""
Collects the checksums of the members' states, which they exchange through the log.

A question is an entry; each member applies it at the same place, and answers, in an entry
of its own, with the checksum of what its machines hold there. Numbers big-endian::

    version:1 kind:1                           1: the question
    version:1 kind:1 question:8 checksum:16    2: an answer, to the question at that index

None of it is part of any state. It belongs to the first feature level; another version,
or another kind of checksum, needs a level of its own, from which on it is used.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable
from typing import Final

from kvd.store.state_machine import (
    ChecksumSteps,
    Section,
    StateMachine,
    is_checksummable,
)

NAME: Final = "checksums"
CHECKSUM_BYTES: Final = 16
# The version of these messages, and of the way in which the checksum is computed.
_VERSION: Final = 1
_KIND_REQUEST, _KIND_REPORT = 1, 2
_REPORT = struct.Struct(f">BBQ{CHECKSUM_BYTES}s")

CHECK_REQUEST: Final = bytes((_VERSION, _KIND_REQUEST))


def encode_checksum_report(request_index: int, checksum: bytes) -> bytes:
    """
    Encode a member's checksum as the answer to a question.

    :param request_index: log index of the question.
    """
    return _REPORT.pack(_VERSION, _KIND_REPORT, request_index, checksum)


class ChecksumReports:
    """
    The newest question in the log, and the members' answers to it.

    :ivar ignore_through: questions up to this index were asked before this process started.
    :ivar request_index: log index of the newest question; 0: there was none.
    :ivar checking: the computation of our own checksum, until the node takes it.
    :ivar by_member: checksums by member id.
    :ivar mismatch_seen: true if our state was found wrong at the question before.
    """

    def __init__(self) -> None:
        self.ignore_through = 0
        self.reset()

    def reset(self) -> None:
        """Forget question and answers, because a snapshot has replaced the state."""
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
        Take in a question or an answer; one of another version is ignored.

        :param member_id: the member that has proposed the entry.
        """
        if body == CHECK_REQUEST:
            if index > self.ignore_through:
                self.request_index = index
                self.checking = _checksum_machines(machines)
                self.by_member = {}
        elif len(body) == _REPORT.size:
            version, kind, request_index, checksum = _REPORT.unpack(body)
            if (version, kind, request_index) == (
                _VERSION,
                _KIND_REPORT,
                self.request_index,
            ):
                self.by_member[member_id] = checksum


def _checksum_machines(machines: Iterable[StateMachine]) -> ChecksumSteps:
    """Compute the checksum of all machines as they are at this moment."""
    parts = {
        machine.name: (
            machine.checking()
            if is_checksummable(machine)
            else _checksum_section(machine.snapshot())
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


def _checksum_section(section: Section) -> ChecksumSteps:
    """Compute the checksum of a machine whose snapshot is the same bytes on every member."""
    total = hashlib.sha256()
    for chunk in section.chunks:
        total.update(chunk)
        yield
    return total.digest()
