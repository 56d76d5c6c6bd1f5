"""The standard streams of a command; tests replace them."""

from __future__ import annotations

import codecs
import io
import sys
from typing import BinaryIO, Final, NamedTuple, TextIO

ERROR_HANDLER: Final = "kvctl"
"""
The rule by which text becomes bytes: a byte that was no UTF-8 on its way in is itself again, and
what JSON calls a character but is none becomes U+FFFD.
"""


def _encode_surrogates(error: UnicodeError) -> tuple[bytes, int]:
    if not isinstance(error, UnicodeEncodeError):
        raise error
    out = b"".join(
        bytes((ord(char) - 0xDC00,))
        if 0xDC80 <= ord(char) < 0xDD00
        else b"\xef\xbf\xbd"
        for char in error.object[error.start : error.end]
    )
    return out, error.end


codecs.register_error(ERROR_HANDLER, _encode_surrogates)


class Streams(NamedTuple):
    """
    The standard streams of a command.

    :ivar stdin: bytes.
    :ivar out: text, in which surrogates stand for bytes that are no UTF-8.
    :ivar err: text, as ``out``.
    """

    stdin: BinaryIO
    out: TextIO
    err: TextIO

    def warn(self, text: str) -> None:
        """Write lines to ``err``, at once and behind all that ``out`` was given."""
        self.out.flush()
        self.err.write(f"{text}\n")
        self.err.flush()


def process_streams() -> Streams:
    """
    The process's own streams; a closed one reads as empty, and drops what is written.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=ERROR_HANDLER, newline="\n")
    return Streams(
        # What is not open is None, which typeshed does not know.
        getattr(sys.stdin, "buffer", None) or io.BytesIO(),
        sys.stdout or _NullStream(),
        sys.stderr or _NullStream(),
    )


class _NullStream(io.StringIO):
    """Drops what is written."""

    def write(self, text: str) -> int:
        return len(text)


def prompt_password(streams: Streams, prompt: str) -> str:
    """
    Read a password from standard input, not shown on the terminal; empty at the end of
    input.
    """
    if streams.stdin.isatty():
        from getpass import getpass  # noqa: PLC0415 -- for this alone

        try:
            return getpass(prompt)
        except EOFError:
            return ""
        except KeyboardInterrupt:
            streams.out.write("\n")
            raise
    streams.out.write(f"{prompt}\n")
    streams.out.flush()
    line = streams.stdin.readline()
    return (
        line.removesuffix(b"\n").removesuffix(b"\r").decode("utf-8", "surrogateescape")
    )
