"""Decodes chunked request bodies with llhttp, within size limits."""

from typing import Final

from httptools import HttpParserError, HttpRequestParser

TOO_LARGE: Final = "http: POST too large"
# llhttp gets these headers instead of the request's own, because httptools skips the
# body of a request that offers an upgrade, as ``curl --http2`` does.
_HEADERS: Final = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"
# llhttp does not limit chunk extensions and trailers. The encoded body may be this many
# times as large as its content, plus this many bytes.
_EXPANSION_MAX: Final = 16
_OVERHEAD_BYTES_MAX: Final = 64 << 10


class _Content:
    """
    Receives llhttp's callbacks. Trailers have no callback, so they are discarded.

    If the parser's owner received them, a reference cycle would keep the body alive.
    """

    def __init__(self) -> None:
        self.data = bytearray()
        self.complete = False

    def on_body(self, data: bytes) -> None:
        self.data += data

    def on_message_complete(self) -> None:
        self.complete = True


class ChunkedBody:
    """
    Decodes a chunked body (RFC 9112 7.1) incrementally, as its bytes arrive.

    :ivar data: the content decoded so far.
    :ivar problem: the error message if decoding failed, otherwise "".
    """

    def __init__(self) -> None:
        self._content = _Content()
        self.data = self._content.data
        self.problem = ""
        self._encoded_bytes = 0
        self._parser = HttpRequestParser(self._content)
        self._parser.feed_data(_HEADERS)

    @property
    def complete(self) -> bool:
        """Whether the end of the body has been read."""
        return self._content.complete

    def feed(self, data: bytes, *, limit: int) -> bytes:
        """
        Decode more of the body, and return any bytes that follow its end.

        :param limit: the maximum content size in bytes. Exceeding it sets ``problem``
            to :data:`TOO_LARGE`.
        """
        at = 0
        while at < len(data) and not self._content.complete:
            end = _next_possible_end(data, at)
            try:
                self._parser.feed_data(data[at:end])
            except HttpParserError:
                self.problem = "malformed chunked encoding"
                break
            at = end
        self._encoded_bytes += at
        size = len(self.data)
        if size > limit:
            self.problem = TOO_LARGE
        elif self._encoded_bytes > size * _EXPANSION_MAX + _OVERHEAD_BYTES_MAX:
            self.problem = "chunk extensions or trailers are too large"
        return b"" if self.problem else data[at:]


def _next_possible_end(data: bytes, at: int) -> int:
    """
    Return the offset after the next blank line, where a chunked body could end.

    httptools neither stops at the end of a message nor reports its offset, so it must
    not be given any bytes of the next request.
    """
    if at < 2:
        return at + 1  # The blank line may have started in the previous read.
    # After a blank line that was not the end, at least "0\r\n\r\n" must follow.
    found = data.find(b"\n\r\n", 0 if at == 2 else at + 2)
    return len(data) if found < 0 else found + 3
