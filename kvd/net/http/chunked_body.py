"""An incremental decoder for chunked request bodies, with Go's error messages."""

from __future__ import annotations

import re

from kvd.base.gocompat import strings

_LINE_MAX = 4096  # maximum bytes in a chunk-size line, including extensions
_TRAILER_MAX = 64 << 10  # maximum bytes in all trailer fields together
_HEX = re.compile(rb"[0-9a-fA-F]+")
# A chunk-size line. The group excludes trailing whitespace and chunk extensions.
_SIZE_LINE = re.compile(rb"([0-9a-fA-F]{1,15}+)(?:;[^\n]{0,4000}+|[ \t\r]{0,4000}+)\n")
TOO_LARGE = "http: POST too large"


class ChunkedBody:
    """
    Decodes a chunked body incrementally, as its bytes arrive.

    The decoder passes through these states::

        size -> data -> CRLF -> size ... size 0 -> trailers -> complete

    :ivar data: the content decoded so far.
    :ivar complete: true once the end of the body has been read.
    :ivar problem: the error message if decoding failed, otherwise "".
    """

    _SIZE = -1
    _TRAILERS = -2

    def __init__(self) -> None:
        self.data = bytearray()
        self.complete = False
        self.problem = ""
        # Bytes remaining in this chunk, including its CRLF. A negative value is one of
        # the states _SIZE and _TRAILERS.
        self._left = self._SIZE
        self._pending = bytearray()
        self._trailer_bytes = 0

    def feed(self, data: bytes, *, limit: int) -> bytes:
        """
        Decode more of the body, and return any bytes that follow its end.

        :param limit: the maximum content size in bytes. Exceeding it sets ``problem``
            to :data:`TOO_LARGE`.
        """
        pending = self._pending
        pending += data
        while pending and not self.complete and not self.problem:
            if self._left == self._SIZE:
                self._read_complete_chunks()
            progressed = self._read_data() if self._left >= 0 else self._read_line()
            if len(self.data) > limit:
                self.problem = TOO_LARGE
            if not progressed:
                break
        if not self.complete:
            return b""
        rest = bytes(pending)
        pending.clear()
        return rest

    def _read_complete_chunks(self) -> None:
        """
        Decode all fully received chunks in one tight loop, so that a body of one-byte
        chunks is cheap.
        """
        pending, data = self._pending, self.data
        at = 0
        while line := _SIZE_LINE.match(pending, at):
            begin = line.end()
            end = begin + int(line[1], 16)
            if begin == end or pending[end : end + 2] != b"\r\n":
                break
            data += pending[begin:end]
            at = end + 2
        del pending[:at]

    def _read_data(self) -> bool:
        pending = self._pending
        content = min(self._left - 2, len(pending))
        if content > 0:
            self.data += pending[:content]
            del pending[:content]
            self._left -= content
            return True
        if len(pending) < 2 and b"\r\n".startswith(pending):
            return False
        if pending[:2] != b"\r\n":
            self.problem = "malformed chunked encoding"
            return False
        del pending[:2]
        self._left = self._SIZE
        return True

    def _read_line(self) -> bool:
        pending = self._pending
        end = pending.find(b"\n")
        limit = _LINE_MAX if self._left == self._SIZE else _TRAILER_MAX
        if (end if end >= 0 else len(pending)) > limit - self._trailer_bytes:
            self.problem = "header line too long"
            return False
        if end < 0:
            return False
        line = bytes(pending[:end]).removesuffix(b"\r")
        del pending[: end + 1]
        if self._left == self._SIZE:
            self._start_chunk(line)
        elif line:
            self._trailer_bytes += end + 1
            if b":" not in line:
                self.problem = (
                    f"malformed MIME header: missing colon: {strings.quote(line)}"
                )
        else:
            self.complete = True
        return True

    def _start_chunk(self, line: bytes) -> None:
        # Go trims trailing whitespace first, and then removes the chunk extensions.
        size = line.rstrip(b" \t\n\r").partition(b";")[0]
        if size and not _HEX.fullmatch(size):
            self.problem = "invalid byte in chunk length"
        elif len(size) > 16:
            self.problem = "http chunk length too large"
        else:
            number = int(size or b"0", 16)
            self._left = number + 2 if number else self._TRAILERS
