"""
Reader of request heads: of those that a client sends again and again, each only once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvd.net.http2.header_decoder import Field, HeaderDecoder
from kvd.net.http2.request_headers import (
    TIMEOUT,
    MalformedError,
    RequestHead,
    check_fields,
    read_head,
    usual_timeout,
)

HEADER_LIST_BYTES_MAX: Final = 32 << 10
"""Maximum size of all fields of a request, as RFC 9113, 6.5.2 counts them."""

FIELDS_MAX: Final = 128
"""
Maximum number of fields of a request. Each may be one byte of a block, where HTTP/1 needs a
line; what they cost us is the same.
"""

_KNOWN_MAX: Final = 32
_KNOWN_BLOCK_BYTES_MAX: Final = 512


class HeadReader:
    """
    Reads the header blocks of one connection, in their order.

    A block means the same fields as before, unless one since then has changed the table.

    :param route: sets the receiver of a new head.
    :ivar timeout: time-out of the head that was read last; empty: none, or a wrong one.
    """

    def __init__(self, route: Callable[[RequestHead], None]) -> None:
        self._route = route
        self._decoder = HeaderDecoder(HEADER_LIST_BYTES_MAX)
        self.timeout = b""
        self._known: dict[bytes, tuple[RequestHead, bytes]] = {}  # with time-outs
        self._known_since = 0  # changes of the table when they were read
        self._known_but_timeout: dict[tuple[Field, ...], RequestHead] = {}

    def read(self, block: bytes) -> RequestHead | None:
        """
        Read the head of a request; None if it is none.

        :raises HeaderBlockError: no other block can be read, either.
        """
        changes = self._decoder.changes
        known = self._known.get(block)
        if known is not None and self._known_since == changes:
            self.timeout = known[1]
            return known[0]
        self.timeout = b""
        fields = self._decoder.decode(block)
        if fields is None or len(fields) > FIELDS_MAX:
            return None
        self.timeout = usual_timeout(fields)
        is_short = len(block) <= _KNOWN_BLOCK_BYTES_MAX
        try:
            head = (
                self._timed_head(fields)
                if self.timeout and is_short
                else self._new_head(fields)
            )
        except MalformedError:
            return None
        if is_short and _is_shared(head) and self._decoder.changes == changes:
            if self._known_since != changes or len(self._known) >= _KNOWN_MAX:
                self._known.clear()
                self._known_since = changes
            self._known[block] = head, self.timeout
        return head

    def _new_head(self, fields: list[Field]) -> RequestHead:
        """:raises MalformedError: the fields are no head."""
        head = read_head(fields)
        self._route(head)
        return head

    def _timed_head(self, fields: list[Field]) -> RequestHead:
        """Find the head that differs in its time-out alone, or make one as :meth:`_new_head`."""
        rest = tuple([field for field in fields if field[0] != TIMEOUT])
        known = self._known_but_timeout.get(rest)
        if known is not None and len(rest) == len(fields) - 1:
            return known
        head = self._new_head(fields)
        if _is_shared(head):
            if len(self._known_but_timeout) >= _KNOWN_MAX:
                self._known_but_timeout.clear()
            self._known_but_timeout[rest] = head
        return head

    def read_trailers(self, block: bytes) -> bool:
        """
        Read what follows a body; false if it may not.

        :raises HeaderBlockError: as :meth:`read`.
        """
        fields = self._decoder.decode(block)
        if fields is None or len(fields) > FIELDS_MAX:
            return False
        try:
            check_fields(fields)
        except MalformedError:
            return False
        return True


def _is_shared(head: RequestHead) -> bool:
    """True if later requests with the same fields may have this very head."""
    return head.is_frequent and head.places <= 1
