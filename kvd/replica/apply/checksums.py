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

from kvd.store.state_machine import Checking, Section, StateMachine, is_checked

NAME: Final = "checksums"
CHECKSUM_BYTES: Final = 16
# The version of these messages, and of the way in which the checksum is computed.
_VERSION: Final = 1
_QUESTION, _ANSWER = 1, 2
_ANSWERED = struct.Struct(f">BBQ{CHECKSUM_BYTES}s")

QUESTION: Final = bytes((_VERSION, _QUESTION))


def encode_answer(question: int, checksum: bytes) -> bytes:
    """
    Encode a member's checksum as the answer to a question.

    :param question: log index of the question.
    """
    return _ANSWERED.pack(_VERSION, _ANSWER, question, checksum)


class Checksums:
    """
    The newest question in the log, and the members' answers to it.

    :ivar after: questions up to this index were asked before this process started.
    :ivar question: log index of the newest question; 0: there was none.
    :ivar checking: the computation of our own checksum, until the node takes it.
    :ivar answers: checksums by member id.
    :ivar doubted: true if our state was found wrong at the question before.
    """

    def __init__(self) -> None:
        self.after = 0
        self.forget()

    def forget(self) -> None:
        """Forget question and answers, because a snapshot has replaced the state."""
        self.question = 0
        self.checking: Checking | None = None
        self.answers: dict[int, bytes] = {}
        self.doubted = False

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
        if body == QUESTION:
            if index > self.after:
                self.question = index
                self.checking = _checking(machines)
                self.answers = {}
        elif len(body) == _ANSWERED.size:
            version, kind, question, checksum = _ANSWERED.unpack(body)
            if (version, kind, question) == (_VERSION, _ANSWER, self.question):
                self.answers[member_id] = checksum


def _checking(machines: Iterable[StateMachine]) -> Checking:
    """Compute the checksum of all machines as they are at this moment."""
    parts = {
        machine.name: (
            machine.checking()
            if is_checked(machine)
            else _of_section(machine.snapshot())
        )
        for machine in machines
    }
    return _joined(parts)


def _joined(parts: dict[str, Checking]) -> Checking:
    total = hashlib.sha256()
    for name in sorted(parts):
        checksum = yield from parts.pop(name)
        total.update(f"{name} {checksum.hex()}\n".encode())
    return total.digest()[:CHECKSUM_BYTES]


def _of_section(section: Section) -> Checking:
    """Compute the checksum of a machine whose snapshot is the same bytes on every member."""
    total = hashlib.sha256()
    for chunk in section.chunks:
        total.update(chunk)
        yield
    return total.digest()
