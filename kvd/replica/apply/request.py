"""
The envelope around a request to any state machine, as it stands in an entry's data.

Numbers big-endian (``docs/design/request-format.rst``)::

    version:1 member_id:8 sequence:8 time_ns:8 name_bytes:1  name body

A membership change has its request id in front of its context, so that its answer finds
the waiting request, too::

    member_id:8 sequence:8  the cluster machine's record
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

import attrs

from kvd.base.value_class import ValueClass
from kvd.errors import ErrorCode, RequestError, invariant
from kvd.raft.messages import ConfigChange, Entry, EntryKind

_VERSION: Final = 1
_HEADER: Final = struct.Struct(">BQQqB")
_ID: Final = struct.Struct(">QQ")


class RequestId(ValueClass):
    """The id of a request: member and sequence number; never used twice."""

    __slots__ = ("member_id", "sequence")

    def __init__(self, member_id: int, sequence: int) -> None:
        self.member_id: Final = member_id
        self.sequence: Final = sequence


NO_REQUEST: Final = RequestId(0, 0)
"""The id in a change that founds a cluster: no client waits for its answer."""


class Request(ValueClass):
    """
    A request to a state machine.

    :ivar machine: the state machine's registered name, at most 255 ASCII letters.
    :ivar time_ns: the proposer's clock, ns since the epoch.
    """

    __slots__ = ("machine", "request_id", "time_ns", "body")

    def __init__(
        self, machine: str, request_id: RequestId, time_ns: int, body: bytes
    ) -> None:
        self.machine: Final = machine
        self.request_id: Final = request_id
        self.time_ns: Final = time_ns
        self.body: Final = body


def encode_request(request: Request) -> bytes:
    request_id = request.request_id
    name = request.machine.encode("ascii")
    header = _HEADER.pack(
        _VERSION,
        request_id.member_id,
        request_id.sequence,
        request.time_ns,
        len(name),
    )
    return b"".join((header, name, request.body))


def decode_request(data: bytes) -> Request:
    """
    Decode a request.

    :raises RequestError: these bytes are no envelope of this version.
    """
    try:
        version, member_id, sequence, time_ns, size = _HEADER.unpack_from(data)
    except struct.error:
        raise _decode_error() from None
    body_at = _HEADER.size + size
    name = data[_HEADER.size : body_at]
    if version != _VERSION or len(name) != size or not name.isascii():
        raise _decode_error()
    return Request(
        name.decode("ascii"), RequestId(member_id, sequence), time_ns, data[body_at:]
    )


def peek_request_id(data: bytes) -> RequestId:
    """
    Read the id alone, without decoding the rest.

    :raises RequestError: these bytes are no envelope of this version.
    """
    try:
        version, member_id, sequence, _, _ = _HEADER.unpack_from(data)
    except struct.error:
        raise _decode_error() from None
    if version != _VERSION:
        raise _decode_error()
    return RequestId(member_id, sequence)


def select_requests(
    entries: Sequence[Entry], machine: str, first_bytes: bytes
) -> list[tuple[int, bytes]]:
    """
    Select the requests to one state machine whose bodies start with certain bytes.

    The other entries are skipped without being decoded or copied.

    :param first_bytes: the possible values of the first byte of a body.
    :returns: the log index and the body of each such request, in order.
    """
    name = bytes([len(machine)]) + machine.encode("ascii")
    prefixes = tuple([name + bytes([first]) for first in first_bytes])
    name_at = _HEADER.size - 1
    body_at = name_at + len(name)
    return [
        (entry.index, entry.data[body_at:])
        for entry in entries
        if entry.data.startswith(prefixes, name_at) and entry.kind is EntryKind.NORMAL
    ]


def tag_change(change: ConfigChange, request_id: RequestId) -> ConfigChange:
    """Put a request id in front of a change's context, for the log."""
    tag = _ID.pack(request_id.member_id, request_id.sequence)
    return attrs.evolve(change, context=tag + change.context)


def untag_change(change: ConfigChange) -> tuple[RequestId, ConfigChange]:
    """Take the request id off again; returns it and the change without it."""
    invariant(len(change.context) >= _ID.size, "membership change has no request ID")
    request_id = RequestId(*_ID.unpack_from(change.context))
    return request_id, attrs.evolve(change, context=change.context[_ID.size :])


def _decode_error() -> RequestError:
    return RequestError(
        ErrorCode.RAFT_INTERNAL_ERROR, "cannot decode a request in the Raft log"
    )
