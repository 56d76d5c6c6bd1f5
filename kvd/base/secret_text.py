"""
Reads a secret from a file as its editor shows it.

Editors and shells add bytes that nobody sees: a byte order mark, the zeros of UTF-16, a
line ending, or the space of ``echo secret > file`` on Windows. Nobody can type those,
and no message may print a secret to reveal them.
"""

from typing import BinaryIO, Final

from kvd.base.file_text import decode_file, file_encoding

_LINE_BYTES_MAX: Final = 4096
_BLANKS: Final = " \t\n\v\f\r\xa0\u200b\u3000\ufeff"


def decode_secret(data: bytes) -> str:
    """
    Return the text in UTF-8 or UTF-16 data, without blanks at either end.

    :raises UnicodeDecodeError: the data is not such text.
    """
    return decode_file(data).strip(_BLANKS)


def read_secret_line(stream: BinaryIO) -> str:
    """
    Read one line and no more, by the rule of :func:`decode_secret`.

    Bytes that are not UTF-8 become surrogates, as in a command-line argument.

    :raises ValueError: the line is too long for a password.
    """
    line = stream.readline(_LINE_BYTES_MAX)
    encoding = file_encoding(line)
    # In UTF-16, a line does not end at the byte 0x0a.
    while not line.decode(encoding, "ignore").endswith("\n"):
        if len(line) >= _LINE_BYTES_MAX:
            raise ValueError(f"the line is longer than {_LINE_BYTES_MAX} bytes")
        if not (more := stream.read(1)):
            break
        line += more
    errors = "surrogateescape" if encoding.startswith("utf-8") else "replace"
    return line.decode(encoding, errors).strip(_BLANKS)
