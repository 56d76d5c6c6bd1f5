"""Encodes v3 response headers: cluster ID, member ID, revision and Raft term."""

from typing import Final

from kvd.replica.node.node import Node
from kvd.store.protobuf.messages import Message, PutResponse, ResponseHeader, field_tag
from kvd.store.protobuf.wire import varint

HEADER: Final = field_tag(PutResponse, "header")  # The same in every response.
REVISION: Final = field_tag(ResponseHeader, "revision")
_RAFT_TERM: Final = field_tag(ResponseHeader, "raft_term")


class Headers:
    """
    Encodes response headers, and caches the most recent one.

    The header is the first field of every response, so its bytes can simply be
    prepended to the other fields.
    """

    def __init__(self, node: Node) -> None:
        self._node: Final = node
        self._ids: Final = ResponseHeader(
            cluster_id=node.cluster_id, member_id=node.member_id
        ).SerializeToString()
        # The field values from which the cached header was encoded.
        self._revision = self._term = 0
        self._field = b""

    def encode_header_field(self, revision: int) -> bytes:
        """Encode the ``header`` field of a response for the given store revision."""
        term = self._node.term
        if revision != self._revision or term != self._term:
            # Encoded by hand, because every write has a new revision and building a
            # protobuf message for each is expensive.
            header = self._ids + (REVISION + varint(revision) if revision else b"")
            if term:
                header += _RAFT_TERM + varint(term)
            self._revision, self._term = revision, term
            self._field = HEADER + varint(len(header)) + header
        return self._field

    def encode(self, revision: int, response: Message) -> bytes:
        """Encode a response message, and prepend the ``header`` field to it."""
        return self.encode_header_field(revision) + response.SerializeToString()
