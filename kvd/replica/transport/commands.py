"""
The AMP commands between members; ``docs/design/peer-protocol.rst`` explains them.

Numbers are eight bytes, big endian: ``amp.Integer`` would read ``1_0`` and half a
million digits. Nothing here is ever pickled, evaluated or looked up by name.
"""

# ruff: noqa: RUF012 -- amp.Command reads its arguments off the class

# Twisted leaves amp and Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from enum import Enum
from typing import Any, Final

from twisted.protocols import amp

from kvd.errors import PeerError
from kvd.raft.messages import (
    Heartbeat,
    HeartbeatResponse,
    RequestVote,
    VoteResponse,
)

_NUMBER = struct.Struct(">Q")

PIECE_BYTES_MAX: Final = 60_000
"""Maximum size of a piece of a batch in one box; an AMP value ends at 65,535 bytes."""

MEMBER_LIST_BYTES_MAX = 1 << 20
"""Maximum size of the list of members that a member query accepts."""

CHUNK_BYTES = 48 << 10
"""Size of the chunks of a snapshot, each of which is sent in one box."""

CHUNKS_IN_FLIGHT_MAX = 128
"""Maximum number of unacknowledged snapshot chunks; 6 MiB per round trip."""

DEFAULT_WINDOW_CHUNKS = 8
"""The window of a receiver that advertises none, such as kvd 1.0."""

QUESTION_BYTES_MAX = 60_000
"""Maximum size of a question's body, and of its answer."""

QUESTIONS_IN_FLIGHT_MAX = 16
"""Maximum number of questions on one connection without an answer, each way."""

DIRECTORY_CHANGED_REASON = (
    "the member's data directory has changed, so its data was lost and it must be "
    "replaced (docs/clusters.rst, Replacing a dead member)"
)
"""Reason for which a connection is refused, or ended once the member's folder is known."""

URGENT = frozenset({Heartbeat, HeartbeatResponse, RequestVote, VoteResponse})
"""Messages that may overtake others: they are urgent, and Raft takes them in any order."""

DECLINED: Final = b"declined"
"""The AMP error code of :class:`Declined`."""

# Any: each command has arguments of its own types.
AmpValues = dict[str, Any]


class Declined(PeerError):
    """The peer did not carry out an RPC. The connection remains usable."""


class ConnectionPurpose(Enum):
    """The use of a connection, named in its Hello and fixed for its whole life."""

    MESSAGES = b"messages"
    SNAPSHOT = b"snapshot"
    FOUNDING = b"founding"


class RejectionCode(Enum):
    """The reasons for which a Hello is refused."""

    VERSION = b"version"
    OTHER_CLUSTER = b"other-cluster"
    OTHER_MEMBER = b"other-member"
    STRANGER = b"stranger"
    REMOVED = b"removed"
    BOOTSTRAPPED = b"bootstrapped"


class UInt64(amp.Argument):
    """An unsigned number of 64 bits."""

    def toString(self, inObject: int) -> bytes:
        return _NUMBER.pack(inObject)

    def fromString(self, inString: bytes) -> int:
        if len(inString) != _NUMBER.size:
            raise PeerError(
                f"an integer from the peer has the wrong length: {len(inString)} bytes"
            )
        value: int = _NUMBER.unpack(inString)[0]
        return value


_INITIAL_MEMBER = struct.Struct(">QQ")


def encode_initial_members(initial_members: Mapping[int, int]) -> bytes:
    """Encode the id and the folder id of each founding member, ascending."""
    return b"".join(
        _INITIAL_MEMBER.pack(*pair) for pair in sorted(initial_members.items())
    )


def decode_initial_members(data: bytes) -> dict[int, int]:
    """
    Decode what :func:`encode_initial_members` makes.

    :raises PeerError: other bytes.
    """
    if len(data) % _INITIAL_MEMBER.size:
        raise PeerError(
            f"the list of initial members has an invalid length: {len(data)} bytes"
        )
    return dict(_INITIAL_MEMBER.iter_unpack(data))


class Rpc(amp.Command):
    """A command with a response. A malformed box is a :class:`PeerError`."""

    errors = {Declined: DECLINED}

    @classmethod
    def parseArguments(cls, box: amp.AmpBox, protocol: object) -> AmpValues:
        with _malformed_as_peer_error():
            return dict(super().parseArguments(box, protocol))

    @classmethod
    def parseResponse(cls, box: amp.AmpBox, protocol: Any) -> AmpValues:  # noqa: ANN401 -- a BoxConnection
        try:
            with _malformed_as_peer_error():
                return dict(super().parseResponse(box, protocol))
        except PeerError as problem:
            protocol.drop(str(problem))  # AMP itself would only fail this RPC
            raise


@contextmanager
def _malformed_as_peer_error() -> Iterator[None]:
    try:
        yield
    except (KeyError, ValueError) as problem:
        raise PeerError(f"malformed AMP message from the peer: {problem!r}") from None


class Hello(Rpc):
    """
    The first box of a connection; nothing else is looked at before it is answered.

    ``newest`` and ``oldest`` (versions) come first and keep their form for ever.
    ``folder`` is the id of the sender's data folder, ``expected_folder`` that of the
    member that it means to reach, if it knows it, ``process`` a random number of the
    sender's process. ``refusal`` is empty when the sender is
    welcome; only then the answer has a ``folder``. The last three answer the purpose
    ``founding``: ``initial_members`` of a member that has begun, ``known`` of one that has not yet
    (:func:`encode_initial_members`), and ``level``, the highest feature level of all of these.
    """

    arguments = [
        (b"newest", UInt64()),
        (b"oldest", UInt64()),
        (b"cluster", UInt64()),
        (b"member", UInt64()),
        (b"expected", UInt64()),
        (b"purpose", amp.String()),
        (b"ping_milliseconds", UInt64()),
        (b"folder", UInt64(optional=True)),
        (b"expected_folder", UInt64(optional=True)),
        (b"process", UInt64(optional=True)),
    ]
    response = [
        (b"version", UInt64()),
        (b"cluster", UInt64()),
        (b"member", UInt64()),
        (b"refusal", amp.String()),
        (b"reason", amp.Unicode()),
        (b"folder", UInt64(optional=True)),
        (b"founders", amp.String(optional=True)),
        (b"known", amp.String(optional=True)),
        (b"level", UInt64(optional=True)),
    ]


class Members(Rpc):
    """
    Requests the list of members, in place of a Hello; for a process that is no member.

    ``start`` is where in the document to go on; ``size`` is the whole document's, and
    ``piece`` as much of it as fits.
    """

    arguments = [
        (b"newest", UInt64()),
        (b"oldest", UInt64()),
        (b"start", UInt64()),
    ]
    response = [
        (b"version", UInt64()),
        (b"size", UInt64()),
        (b"piece", amp.String()),
    ]


class Batch(amp.Command):
    """One piece of the stream of framed messages; never answered."""

    arguments = [(b"piece", amp.String())]
    requiresAnswer = False


class Urgent(amp.Command):
    """A whole small message that overtakes a batch which fills the line."""

    arguments = [(b"message", amp.String())]
    requiresAnswer = False


class Received(amp.Command):
    """
    Reports ``size`` more received bytes of batches, which also shows that the member
    lives.
    """

    arguments = [(b"size", UInt64())]
    requiresAnswer = False


class Question(Rpc):
    """
    Passes on a request that this member has to answer itself, without the log.

    ``kind`` says what ``body`` means; both have ``QUESTION_BYTES_MAX`` bytes at most.
    """

    arguments = [(b"kind", amp.String()), (b"body", amp.String())]
    response = [(b"body", amp.String())]


class Ping(Rpc):
    """Checks that the other side lives; the answer is empty."""


class SnapshotStart(Rpc):
    """
    Begins a snapshot: ``message`` is an encoded ``InstallSnapshot``; ``size`` counts
    its content. ``window`` is the number of unacknowledged chunks that the receiver
    accepts.
    """

    arguments = [(b"message", amp.String()), (b"size", UInt64())]
    response = [(b"window", UInt64(optional=True))]


class SnapshotChunk(Rpc):
    """
    A piece of a snapshot, acknowledged when it is written; see the ``window`` of
    :class:`SnapshotStart`.
    """

    arguments = [(b"content", amp.String())]


class SnapshotEnd(Rpc):
    """
    Ends a snapshot: ``checksum`` is the SHA-256 of all content; answered when all is
    durable.
    """

    arguments = [(b"checksum", amp.String())]
