"""
Finds the blocks of a PEM file (RFC 7468), for members, the Python client and kvctl.

OpenSSL, cryptography and Go each accept other files, so a bundle that one program
trusts could stop another. The libraries therefore get only the contents of blocks, and
this module decides what a block is:

* Text around blocks, white space, byte order marks and UTF-16 make no difference.
* A block is commented out if its BEGIN line starts with ``#``, or if both its BEGIN and
  END lines start with any other text.
* An incomplete block is an error. Skipping it would drop a CA or a revocation.

This module imports no TLS library, so that kvctl starts quickly.
"""

import binascii
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_MARKER: Final = re.compile(rb"-----(BEGIN|END) ([^-\n]*)-----")
_CUT_MARKER: Final = b"-----B"
# PEM is ASCII, so UTF-16 adds only zero bytes to it. The other bytes are those of byte
# order marks and no-break spaces.
_PADDING: Final = b"\x00\xef\xbb\xbf\xfe\xff\xc2"
_WHITE_SPACE: Final = b" \t\n\r\v\f"
_PLAIN_SPACES: Final = bytes.maketrans(b"\xa0", b" ")


class PemError(ValueError):
    """Raised for an unusable file. The message continues after the file's name."""


class Block(NamedTuple):
    """
    One block of a PEM file.

    :ivar label: the words after BEGIN, such as ``CERTIFICATE``.
    :ivar line: the number of its first line.
    :ivar body: the text between its BEGIN and END lines.
    """

    label: bytes
    line: int
    body: bytes

    def der(self) -> bytes:
        """:raises PemError: the body is not base64."""
        try:
            return binascii.a2b_base64(
                self.body, ignorechars=_WHITE_SPACE, strict_mode=True
            )
        except binascii.Error as error:
            raise self.error(f"is not valid base64 ({error})") from None

    def canonical(self) -> bytes:
        """Return the block in the strict form, which every library accepts."""
        der = self.der()
        lines = binascii.b2a_base64(der, wrapcol=64, newline=bool(der))
        begin = b"-----BEGIN %b-----\n" % self.label
        return b"".join((begin, lines, b"-----END %b-----\n" % self.label))

    def error(self, problem: str = "cannot be parsed") -> PemError:
        """Return an error that points to this block."""
        return PemError(f"has a block at line {self.line} that {problem}")


def certificate_blocks(data: bytes) -> list[Block]:
    """:raises PemError: the file is malformed, or has no certificate."""
    labels = (b"CERTIFICATE", b"X509 CERTIFICATE")
    found = [block for block in find_blocks(data) if block.label in labels]
    if not found:
        raise PemError("contains no PEM certificates")
    return found


def private_key_block(data: bytes) -> Block:
    """:raises PemError: the file is malformed, or has no unencrypted private key."""
    keys = [block for block in find_blocks(data) if b"PRIVATE KEY" in block.label]
    if not keys:
        raise PemError("contains no PEM private key")
    if b"ENCRYPTED" in keys[0].label or b",ENCRYPTED" in keys[0].body:
        raise PemError("is encrypted; use a private key without a password")
    return keys[0]


def find_blocks(data: bytes) -> Iterator[Block]:
    """
    Yield the blocks that are not commented out.

    :raises PemError: a block is incomplete.
    """
    text = b"\n".join(data.translate(_PLAIN_SPACES, _PADDING).splitlines())
    begin: _Marker | None = None
    for marker in _find_markers(text):
        if marker.is_begin:
            _check_ended(begin)
            begin = marker
        elif begin is None:
            if not marker.prefix:
                raise PemError(
                    f"is truncated: the END at line {marker.line} has no BEGIN line"
                )
        else:
            if not begin.prefix:
                yield Block(begin.label, begin.line, text[begin.end : marker.start])
            elif not (begin.prefix.startswith(b"#") or marker.prefix):
                raise PemError(
                    f"has text before the BEGIN at line {begin.line}; remove the text, "
                    "or put # before each line of the block"
                )
            begin = None
    _check_ended(begin)
    last_line = text[text.rfind(b"\n") + 1 :]
    if last_line.startswith(_CUT_MARKER) and not _MARKER.match(last_line):
        raise PemError("is truncated: its last line is an incomplete BEGIN line")


class _Marker(NamedTuple):
    """
    A BEGIN or END marker.

    :ivar prefix: the text before it on its line, without white space. A previous marker
        does not count, because ``cat`` joins files that lack a final line break.
    """

    is_begin: bool
    label: bytes
    prefix: bytes
    line: int
    start: int
    end: int


def _find_markers(text: bytes) -> Iterator[_Marker]:
    line, position = 1, 0
    for match in _MARKER.finditer(text):
        before = text[position : match.start()]
        line += before.count(b"\n")
        prefix = before.rpartition(b"\n")[2].strip()
        yield _Marker(match[1] == b"BEGIN", match[2], prefix, line, *match.span())
        position = match.end()


def _check_ended(begin: _Marker | None) -> None:
    if begin is not None and not begin.prefix:
        raise PemError(f"is truncated: the block at line {begin.line} has no END line")
