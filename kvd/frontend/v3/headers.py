"""Headers of responses: where a member and its store were when it answered."""

from __future__ import annotations

from typing import Final

from kvd.replica.node.node import Node
from kvd.store.mvcc.messages import Message, ResponseHeader
from kvd.store.mvcc.records import varint


class Headers:
    """
    Encodes the headers of responses; the last one is kept for the next response.

    In every response the header is the first field, so that its bytes can stand in front
    of those of the others.
    """

    def __init__(self, member: Node) -> None:
        self._member: Final = member
        self._ids: Final = ResponseHeader(
            cluster_id=member.cluster_id, member_id=member.member_id
        ).SerializeToString()
        self._revision = self._term = 0  # in the last header
        self._field = b""

    def field(self, revision: int) -> bytes:
        """Encode the field ``header`` of a response, for the store's revision then."""
        term = self._member.term
        if revision != self._revision or term != self._term:
            # Each write has a new revision, and a message of protobuf for each is dear.
            header = self._ids + (b"\x18" + varint(revision) if revision else b"")
            if term:
                header += b"\x20" + varint(term)
            self._revision, self._term = revision, term
            self._field = b"\x0a" + varint(len(header)) + header
        return self._field

    def encode(self, revision: int, response: Message) -> bytes:
        """Encode a response that has no header yet, with its header."""
        return self.field(revision) + response.SerializeToString()
