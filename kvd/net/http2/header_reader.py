"""Decodes HTTP/2 request headers, and caches the blocks that a client repeats."""

from collections.abc import Callable
from typing import Final

from kvd.net.http2.header_decoder import Field, HeaderDecoder
from kvd.net.http2.request_headers import (
    TIMEOUT,
    MalformedRequestError,
    check_fields,
    find_grpc_timeout,
    parse_request_headers,
)
from kvd.net.http2.stream import STREAM_BYTES, RequestHeaders

HEADER_LIST_BYTES_MAX: Final = 32 << 10
"""Maximum size of a request's header list, as defined in RFC 9113 6.5.2."""

FIELDS_MAX: Final = 128
"""
Maximum number of header fields in a request.

HPACK can encode a field in one byte, but it costs as much to process as an HTTP/1
header line.
"""

_CACHE_ENTRIES_MAX: Final = 32
_CACHED_BLOCK_BYTES_MAX: Final = 512
# The total size of the cached headers. Their objects take about four times as much.
_CACHED_HEADERS_BYTES_MAX: Final = 8 << 10


class HeaderReader:
    """
    Decodes and validates the header blocks of one connection, in order.

    Identical blocks decode to identical fields until the HPACK dynamic table changes,
    so results are cached until then.

    :param route: assigns a stream receiver to newly parsed headers.
    :ivar timeout: the ``grpc-timeout`` of the last request, or ``b""`` if it was
        missing or invalid.
    """

    def __init__(self, route: Callable[[RequestHeaders], None]) -> None:
        self._route = route
        self._decoder = HeaderDecoder(HEADER_LIST_BYTES_MAX)
        self.timeout = b""
        self._cache: dict[bytes, tuple[RequestHeaders, bytes]] = {}
        # the HPACK dynamic table's change count when the cache was filled
        self._cache_table_version = 0
        self._cache_ignoring_timeout: dict[tuple[Field, ...], RequestHeaders] = {}
        self._cached_bytes = 0  # an upper bound for the headers in both caches

    def read(self, block: bytes) -> RequestHeaders | None:
        """
        Decode a request's header block. Return None if the request is malformed.

        :raises HeaderBlockError: HPACK decoding failed, which is fatal for the
            connection.
        """
        changes = self._decoder.changes
        known = self._cache.get(block)
        if known is not None and self._cache_table_version == changes:
            cached, self.timeout = known
            return cached
        self.timeout = b""
        fields = self._decoder.decode(block)
        if fields is None or len(fields) > FIELDS_MAX:
            return None
        self.timeout = find_grpc_timeout(fields)
        is_short = len(block) <= _CACHED_BLOCK_BYTES_MAX
        try:
            headers = (
                self._cached_headers_ignoring_timeout(fields)
                if self.timeout and is_short
                else self._parse_and_route(fields)
            )
        except MalformedRequestError:
            return None
        if is_short and _is_cacheable(headers) and self._decoder.changes == changes:
            if (
                self._cache_table_version != changes
                or len(self._cache) >= _CACHE_ENTRIES_MAX
            ):
                self._cache.clear()
                self._cache_table_version = changes
            self._cache[block] = headers, self.timeout
        return headers

    def _parse_and_route(self, fields: list[Field]) -> RequestHeaders:
        """
        Validate the fields as request headers, and assign their stream receiver.

        :raises MalformedRequestError: the fields are not a valid request.
        """
        headers = parse_request_headers(fields)
        self._route(headers)
        if _is_cacheable(headers):
            self._cached_bytes += headers.size
            if self._cached_bytes > _CACHED_HEADERS_BYTES_MAX:
                self._cache.clear()
                self._cache_ignoring_timeout.clear()
                self._cached_bytes = headers.size
        return headers

    def _cached_headers_ignoring_timeout(self, fields: list[Field]) -> RequestHeaders:
        """
        Return cached headers that match except for ``grpc-timeout``, or else parse
        them.
        """
        rest = tuple([(name, value) for name, value in fields if name != TIMEOUT])
        known = self._cache_ignoring_timeout.get(rest)
        if known is not None and len(rest) == len(fields) - 1:
            return known
        headers = self._parse_and_route(fields)
        if _is_cacheable(headers):
            if len(self._cache_ignoring_timeout) >= _CACHE_ENTRIES_MAX:
                self._cache_ignoring_timeout.clear()
            self._cache_ignoring_timeout[rest] = headers
        return headers

    def read_trailers(self, block: bytes) -> bool:
        """
        Decode a block of trailers, and return whether it is valid.

        :raises HeaderBlockError: HPACK decoding failed, which is fatal for the
            connection.
        """
        fields = self._decoder.decode(block)
        if fields is None or len(fields) > FIELDS_MAX:
            return False
        try:
            check_fields(fields)
        except MalformedRequestError:
            return False
        return True


def _is_cacheable(headers: RequestHeaders) -> bool:
    """Return whether these parsed headers may be reused for identical requests."""
    return headers.is_frequent and headers.size < STREAM_BYTES
