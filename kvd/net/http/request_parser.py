"""
Splits a connection's input into HTTP/1.0 and HTTP/1.1 requests, within size limits.

The parser passes through these states::

    between requests -> headers incomplete -> body incomplete -> between requests

Each call parses at most one request, and leaves the following bytes in the buffer.
llhttp parses the header fields (``headers``) and chunked bodies (``chunked_body``).
"""

import re
from sys import getsizeof
from typing import Final

from kvd.base.value_class import ValueClass
from kvd.net.admission.memory_ledger import SMALL_BYTES
from kvd.net.http.base_port import BasePort
from kvd.net.http.chunked_body import TOO_LARGE, ChunkedBody
from kvd.net.http.common_responses import EXPECTATION_FAILED
from kvd.net.http.exchange import NO_CLIENT, Handler, Request
from kvd.net.http.headers import (
    BAD_REQUEST,
    CACHED_BLOCK_BYTES_MAX,
    HEADERS_TOO_LARGE,
    BadRequestError,
    HeaderBlock,
    NotHttpError,
)
from kvd.net.http.request_line import (
    RequestLine,
    looks_like_http,
    parse_request_line,
    parse_typical_request_line,
)

# Maximum number of bytes to read and discard from a body that the route does not use,
# as in Go.
_UNWANTED_BODY_MAX = 256 << 10
# The memory of a parsed header field, apart from its text.
_FIELD_BYTES: Final = 128
_HEAD_END = re.compile(rb"\n\r?\n")
# As in Go, this many CR or LF bytes are ignored after a POST request.
_BLANK_BYTES_MAX: Final = 4

HEAD_BYTES_MAX: Final = 1 << 20
"""Maximum size of a request line and its headers together, as in Go."""


class ParsedRequest(ValueClass):
    """
    A complete request and its handler.

    :ivar last: true if the body was not read to its end, so no further request can be
        parsed.
    """

    __slots__ = ("handler", "request", "last")

    def __init__(self, handler: Handler, request: Request, last: bool) -> None:
        self.handler: Final = handler
        self.request: Final = request
        self.last: Final = last


class _PartialBody:
    """A request body that has not arrived completely."""

    def __init__(self, request: Request, handler: Handler, limit: int) -> None:
        self.request = request
        self.handler = handler
        self.wanted = limit > 0
        self.limit = limit or _UNWANTED_BODY_MAX
        self.left = request.headers.length
        self.data = bytearray()
        self.chunked = ChunkedBody() if request.headers.chunked else None


class RequestParser:
    """
    Buffers the bytes of one connection and parses requests from them.

    :ivar continue_due: true if the connection should send ``100 Continue``.
    :ivar client: the connection's client, for which requests are screened.
    :ivar head_bytes: the memory of the latest request's line and headers.
    """

    def __init__(self, port: BasePort) -> None:
        self._port = port
        self._blocks = port.blocks
        self.client = NO_CLIENT
        self._data: bytes | bytearray = b""
        self._position = 0  # offset of the first unparsed byte
        # unparsed bytes already searched for the blank line that ends the headers
        self._scanned = 0
        self._line_bytes = -1  # length of the current request line, once known
        self._first = True  # true until the connection's first request has been parsed
        self._blank_bytes = 0  # how many CR or LF bytes may precede the next request
        # The latest header block with credentials, which the shared cache omits.
        self._credentials_block = b""
        self._credentials_fields: HeaderBlock | None = None
        self._body: _PartialBody | None = None
        self.continue_due = False
        self.head_bytes = 0

    def feed(self, data: bytes) -> None:
        """Append received bytes to the buffer."""
        buffer = self._data
        if self._position >= len(buffer):
            self._data = data
            self._position = 0
        elif isinstance(buffer, bytearray):
            buffer += data
        else:
            self._data = bytearray(buffer[self._position :])
            self._data += data
            self._position = 0

    def clear(self) -> None:
        """Discard all buffered input, because the connection is closing."""
        self._data = b""
        self._position = 0
        self._body = None

    def unparsed_data(self) -> bytes:
        """Return all unparsed bytes."""
        return bytes(self._data[self._position :])

    @property
    def unparsed_bytes(self) -> int:
        """The number of buffered bytes that have not been parsed."""
        return len(self._data) - self._position

    def request_line_starts_with(self, starts: tuple[bytes, ...]) -> bool:
        """Return whether the next request line starts with one of these prefixes."""
        return self._body is None and self._data.startswith(starts, self._position)

    @property
    def is_reading_body(self) -> bool:
        """Whether a request's headers have been parsed but its body is incomplete."""
        return self._body is not None

    @property
    def token(self) -> bytes:
        """The unverified credentials of the request whose body is arriving, if any."""
        return b"" if self._body is None else self._body.request.headers.token

    @property
    def received_bytes(self) -> int:
        """The memory of the request that is arriving."""
        body = self._body
        if body is None:
            return len(self._data) - self._position
        data = body.data if body.chunked is None else body.chunked.data
        return self.head_bytes + len(data)

    @property
    def expected_bytes(self) -> int:
        """The memory that the arriving request may need until its next part starts."""
        body = self._body
        if body is None:
            return HEAD_BYTES_MAX
        if body.chunked is not None:
            return self.head_bytes + body.limit
        return self.head_bytes + (body.request.headers.length if body.wanted else 0)

    def next_request(self) -> ParsedRequest | None:
        """
        Parse the next request, or return None if it is incomplete.

        :raises BadRequestError: the request is malformed. The parser cannot continue.
        """
        if self._body is not None:
            return self._read_body(self._body)
        if self._blank_bytes:
            self._skip_blank_lines()
        buffer = self._data
        at = self._position
        if at >= len(buffer):
            return None
        if at or self._scanned or not isinstance(buffer, bytes):
            end = buffer.find(b"\r\n\r\n", at + self._scanned)
            head = bytes(buffer[at:end]) if end >= 0 else b""
        else:
            # Fast path for a request at the start of the buffer: partition() takes half
            # the time of find() and a slice.
            head, found, _ = buffer.partition(b"\r\n\r\n")
            end = len(head) if found else -1
        if end < 0 or len(head) > HEAD_BYTES_MAX:
            return self._parse_next_slow_path()
        line, _, block = head.partition(b"\r\n")
        common_line = parse_typical_request_line(line)
        fields = self._blocks.known.get(block)
        if fields is None and block == self._credentials_block:
            fields = self._credentials_fields
        if common_line is None or fields is None:
            if head.count(b"\n") != head.count(b"\r\n"):
                return self._parse_next_slow_path()
            self._discard_input_up_to(end + 4)
            return self._parse_request_line_and_headers(line, block, common_line)
        self._discard_input_up_to(end + 4)
        self._first = False
        self.head_bytes = len(head)
        return self._route(common_line, fields)

    def _skip_blank_lines(self) -> None:
        """Skip the line ending that some clients send after a body (RFC 9112 2.2)."""
        while self._blank_bytes and self._position < len(self._data):
            if self._data[self._position] in b"\r\n":
                self._blank_bytes -= 1
                self._discard_input_up_to(self._position + 1)
            else:
                self._blank_bytes = 0

    def _parse_next_slow_path(self) -> ParsedRequest | None:
        """Parse headers that use bare line feeds, are incomplete, or are too large."""
        buffer = self._data
        at = self._position
        # Resume the search for the end of the headers where it last stopped, so that
        # input is not rescanned if it arrives a few bytes at a time.
        found = _HEAD_END.search(buffer, at + self._scanned)
        size = (found.start() if found else len(buffer)) - at
        line_bytes = self._line_bytes
        if line_bytes < 0:
            line_end = buffer.find(b"\n", at + self._scanned)
            line_bytes = (line_end if line_end >= 0 else len(buffer)) - at
            if line_end >= 0:
                self._line_bytes = line_bytes
                if self._first and not looks_like_http(self._first_line(line_bytes)):
                    raise NotHttpError
        if size > HEAD_BYTES_MAX:
            raise BadRequestError(HEADERS_TOO_LARGE)
        if found is None:
            # The last three bytes may be the start of CRLF CRLF.
            self._scanned = max(0, size - 3)
            return None
        line = self._first_line(line_bytes)
        # Without header fields, the request line's line feed is where the headers end.
        block_at = min(at + line_bytes + 1, found.start())
        block = bytes(buffer[block_at : found.start()]).removesuffix(b"\r")
        self._discard_input_up_to(found.end())
        # RFC 9112 2.2 lets a server accept a bare LF in the headers. llhttp does not.
        block = block.replace(b"\r\n", b"\n").replace(b"\n", b"\r\n")
        return self._parse_request_line_and_headers(line, block)

    def _first_line(self, size: int) -> bytes:
        """Return the request line, given the number of bytes before its line feed."""
        return bytes(self._data[self._position : self._position + size]).removesuffix(
            b"\r"
        )

    def _discard_input_up_to(self, at: int) -> None:
        buffer = self._data
        if isinstance(buffer, bytearray):
            del buffer[:at]
            at = 0
        elif at == len(buffer):
            # An idle connection must not keep its last read, which is not charged.
            self._data = b""
            at = 0
        self._position = at
        self._scanned = 0
        self._line_bytes = -1

    def _parse_request_line_and_headers(
        self, line: bytes, block: bytes, common_line: RequestLine | None = None
    ) -> ParsedRequest | None:
        """
        Parse a request line and a header block, and route the request.

        :param common_line: the request line, if the fast path has already parsed it.
        """
        parsed = common_line or parse_request_line(line, first=self._first)
        self._first = False
        headers = self._blocks.parse(block, parsed.is_http10)
        is_private = bool(headers.authorization) and not parsed.is_http10
        if is_private and len(block) <= CACHED_BLOCK_BYTES_MAX:
            self._credentials_block, self._credentials_fields = block, headers
        self.head_bytes = len(line) + len(block) + _FIELD_BYTES * len(headers.fields)
        return self._route(parsed, headers)

    def _route(self, line: RequestLine, fields: HeaderBlock) -> ParsedRequest | None:
        """Route a request whose headers are complete, and start reading its body."""
        is_http10 = line.is_http10
        if line.method == "POST":
            self._blank_bytes = _BLANK_BYTES_MAX
        path, handler, limit = self._port.route(line, fields, self.client)
        # One character can make Python use four bytes for each of the others.
        if self.head_bytes > SMALL_BYTES:
            self.head_bytes += getsizeof(path) + getsizeof(line.query)
        request = Request(line.method, path, line.query, fields, is_http10)
        length = fields.length
        if fields.expects_other:
            return ParsedRequest(lambda _: EXPECTATION_FAILED, request, True)
        if not length and not fields.chunked:
            return ParsedRequest(handler, request, False)
        at = self._position
        if length <= limit and len(self._data) - at >= length > 0:
            # The common case: the whole body arrived with the headers.
            request.body = bytes(self._data[at : at + length])
            self._discard_input_up_to(at + length)
            self.continue_due = fields.awaits_continue and not is_http10
            return ParsedRequest(handler, request, False)
        if length > (limit or _UNWANTED_BODY_MAX):
            if limit:
                request.form_problem = TOO_LARGE
            return ParsedRequest(handler, request, True)
        if fields.awaits_continue and not is_http10:
            if not limit:
                return ParsedRequest(handler, request, True)
            self.continue_due = True
        self._body = _PartialBody(request, handler, limit)
        return self._read_body(self._body)

    def _read_body(self, body: _PartialBody) -> ParsedRequest | None:
        buffer = (
            bytes(self._data[self._position :]) if self._position else bytes(self._data)
        )
        self._data = b""
        self._position = 0
        chunked = body.chunked
        if chunked is not None:
            self._data = chunked.feed(buffer, limit=body.limit)
            if not chunked.complete and not chunked.problem:
                return None
            return self._complete_request(body, bytes(chunked.data), chunked.problem)
        if body.wanted:
            body.data += buffer[: body.left]
        self._data = buffer[body.left :]
        body.left -= len(buffer) - len(self._data)
        return None if body.left else self._complete_request(body, bytes(body.data), "")

    def _complete_request(
        self, body: _PartialBody, content: bytes, problem: str
    ) -> ParsedRequest:
        self._body = None
        request = body.request
        if body.wanted:
            request.body = content
            request.form_problem = problem
        return ParsedRequest(body.handler, request, bool(problem))

    def end_of_input(self) -> ParsedRequest | None:
        """
        Handle the end of input, after :meth:`next_request` has returned None.

        :returns: the request whose body was truncated, if any.
        :raises BadRequestError: the input ended within a request's headers.
        """
        body = self._body
        if body is not None:
            # Match Go, which sends "Connection: close" after a truncated request body
            # unless it was reading a body with a Content-Length.
            is_delimited = body.chunked is not None or not body.wanted
            cut_off = self._complete_request(body, b"", "unexpected EOF")
            return cut_off._replace(last=is_delimited)
        if self.unparsed_bytes:
            if self._first and b"\n" not in self._data:
                raise NotHttpError
            raise BadRequestError(BAD_REQUEST)
        return None
