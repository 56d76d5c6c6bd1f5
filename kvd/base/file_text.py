"""
Turns the bytes of a file that may be in UTF-8 or UTF-16 into text.

Files that the manual allows only in UTF-8 are read as ``utf-8-sig`` instead, and a
parser that takes bytes gets them unchanged.
"""

from json import detect_encoding


def file_encoding(start: bytes) -> str:
    """Return the codec for a file that starts with these bytes. It drops a BOM."""
    return detect_encoding(start)


def decode_file(data: bytes, errors: str = "strict") -> str:
    """:raises UnicodeDecodeError: the data is not text, and ``errors`` is strict."""
    return data.decode(file_encoding(data), errors)
