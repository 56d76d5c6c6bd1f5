"""
Reader of request heads: of those that a client sends again and again, each only once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvd.net.http2.header_decoder import Field, HeaderDecoder
from kvd.net.http2.request_headers import (
    TIMEOUT,
    MalformedRequestError,
    RequestHeaders,
    check_fields,
    find_grpc_timeout,
    parse_request_headers,
)

HEADER_LIST_BYTES_MAX: Final = 32 << 10
"""Maximum size of all fields of a request, as RFC 9113, 6.5.2 counts them."""

FIELDS_MAX: Final = 128
"""
Maximum number of fields of a request. Each may be one byte of a block, where HTTP/1 needs a
line; what they cost us is the same.
"""

_CACHE_ENTRIES_MAX: Final = 32
_CACHED_BLOCK_BYTES_MAX: Final = 512


class HeaderReader:
    """
    Reads the header blocks of one connection, in their order.

    A block means the same fields as before, unless one since then has changed the table.

    :param route: sets the receiver of a new head.
    :ivar timeout: time-out of the head that was read last; empty: none, or a wrong one.
    """

    def __init__(self, route: Callable[[RequestHeaders], None]) -> None:
        self._route = route
        self._decoder = HeaderDecoder(HEADER_LIST_BYTES_MAX)
        self.timeout = b""
        self._cache: dict[bytes, tuple[RequestHeaders, bytes]] = {}  # with time-outs
        self._cache_table_version = 0  # changes of the table when they were read
        self._cache_ignoring_timeout: dict[tuple[Field, ...], RequestHeaders] = {}

    def read(self, block: bytes) -> RequestHeaders | None:
        """
        Read the head of a request; None if it is none.

        :raises HeaderBlockError: no other block can be read, either.
        """
        changes = self._decoder.changes
        known = self._cache.get(block)
        if known is not None and self._cache_table_version == changes:
            self.timeout = known[1]
            return known[0]
        self.timeout = b""
        fields = self._decoder.decode(block)
        if fields is None or len(fields) > FIELDS_MAX:
            return None
        self.timeout = find_grpc_timeout(fields)
        is_short = len(block) <= _CACHED_BLOCK_BYTES_MAX
        try:
            head = (
                self._lookup_ignoring_timeout(fields)
                if self.timeout and is_short
                else self._parse_and_route(fields)
            )
        except MalformedRequestError:
            return None
        if is_short and _is_cacheable(head) and self._decoder.changes == changes:
            if (
                self._cache_table_version != changes
                or len(self._cache) >= _CACHE_ENTRIES_MAX
            ):
                self._cache.clear()
                self._cache_table_version = changes
            self._cache[block] = head, self.timeout
        return head

    def _parse_and_route(self, fields: list[Field]) -> RequestHeaders:
        """:raises MalformedRequestError: the fields are no head."""
        head = parse_request_headers(fields)
        self._route(head)
        return head

    def _lookup_ignoring_timeout(self, fields: list[Field]) -> RequestHeaders:
        """Find the head that differs in its time-out alone, or make one as :meth:`_parse_and_route`."""
        rest = tuple([field for field in fields if field[0] != TIMEOUT])
        known = self._cache_ignoring_timeout.get(rest)
        if known is not None and len(rest) == len(fields) - 1:
            return known
        head = self._parse_and_route(fields)
        if _is_cacheable(head):
            if len(self._cache_ignoring_timeout) >= _CACHE_ENTRIES_MAX:
                self._cache_ignoring_timeout.clear()
            self._cache_ignoring_timeout[rest] = head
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
        except MalformedRequestError:
            return False
        return True


def _is_cacheable(head: RequestHeaders) -> bool:
    """True if later requests with the same fields may have this very head."""
    return head.is_frequent and head.places <= 1
