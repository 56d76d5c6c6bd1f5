"""
The envelope that wraps a state machine request in a Raft entry.

Integers are big-endian, and field sizes are in bytes
(``docs/design/disk-format.rst``)::

    version:1 member_id:8 sequence:8 time_ns:8 name_bytes:1  name body

The context of a membership change is prefixed with a request ID, so that its result can
also be matched to the waiting client::

    member_id:8 sequence:8  the cluster machine's record
"""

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

REQUEST_ID_END: Final = 1 + _ID.size
"""The length of the prefix that identifies an encoded request."""


class RequestId(ValueClass):
    """A unique request ID: the proposing member's ID and a sequence number."""

    __slots__ = ("member_id", "sequence")

    def __init__(self, member_id: int, sequence: int) -> None:
        self.member_id: Final = member_id
        self.sequence: Final = sequence


NO_REQUEST: Final = RequestId(0, 0)
"""
The placeholder request ID in the membership changes that bootstrap a new cluster.

No client waits for their results.
"""


class EntryRequest(ValueClass):
    """
    A request to a state machine, as stored in a Raft entry.

    :ivar machine: the state machine's registered name, at most 255 ASCII characters.
    :ivar time_ns: the proposer's wall clock time, in nanoseconds since the epoch.
    """

    __slots__ = ("machine", "request_id", "time_ns", "body")

    def __init__(
        self, machine: str, request_id: RequestId, time_ns: int, body: bytes
    ) -> None:
        self.machine: Final = machine
        self.request_id: Final = request_id
        self.time_ns: Final = time_ns
        self.body: Final = body


def encode_request(request: EntryRequest) -> bytes:
    request_id = request.request_id
    name = request.machine.encode("ascii")
    header = _HEADER.pack(
        _VERSION, request_id.member_id, request_id.sequence, request.time_ns, len(name)
    )
    return b"".join((header, name, request.body))


def decode_request(data: bytes) -> EntryRequest:
    """
    Decode the request envelope in a Raft entry's data.

    :raises RequestError: the envelope is malformed or has an unknown version.
    """
    try:
        version, member_id, sequence, time_ns, size = _HEADER.unpack_from(data)
    except struct.error:
        raise _malformed_request_error() from None
    body_at = _HEADER.size + size
    name = data[_HEADER.size : body_at]
    if version != _VERSION or len(name) != size or not name.isascii():
        raise _malformed_request_error()
    return EntryRequest(
        name.decode("ascii"), RequestId(member_id, sequence), time_ns, data[body_at:]
    )


def peek_request_id(data: bytes) -> RequestId:
    """
    Read the request ID from an envelope without decoding the rest.

    :raises RequestError: the envelope is malformed or has an unknown version.
    """
    try:
        version, member_id, sequence, _, _ = _HEADER.unpack_from(data)
    except struct.error:
        raise _malformed_request_error() from None
    if version != _VERSION:
        raise _malformed_request_error()
    return RequestId(member_id, sequence)


def select_requests(
    entries: Sequence[Entry], machine: str, first_bytes: bytes
) -> list[tuple[int, bytes]]:
    """
    Find the requests in ``entries`` that are for one state machine and of given types.

    The other entries are skipped without being decoded or copied.

    :param first_bytes: the accepted values of a request body's first byte, which
        identifies its type.
    :returns: the log index and the body of each matching request, in order.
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


def add_request_id_to_change(
    change: ConfigChange, request_id: RequestId
) -> ConfigChange:
    """
    Return a membership change with the request ID prepended to its ``context`` field.
    """
    tag = _ID.pack(request_id.member_id, request_id.sequence)
    return attrs.evolve(change, context=tag + change.context)


def split_request_id_from_change(
    change: ConfigChange,
) -> tuple[RequestId, ConfigChange]:
    """
    Split a membership change into the prepended request ID and the original change.
    """
    invariant(len(change.context) >= _ID.size, "membership change has no request ID")
    request_id = RequestId(*_ID.unpack_from(change.context))
    return request_id, attrs.evolve(change, context=change.context[_ID.size :])


def _malformed_request_error() -> RequestError:
    return RequestError(
        ErrorCode.RAFT_INTERNAL_ERROR, "cannot decode a request in the Raft log"
    )
