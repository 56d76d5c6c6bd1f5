"""
Converts between bytes and text without losing a byte.

Keys, values and paths are usually UTF-8, but can be any bytes. Each byte that is not
UTF-8 becomes a lone surrogate, as in Python's command-line arguments, and encodes to
the same byte again.
"""


def to_text(data: bytes) -> str:
    """Return the text that encodes to ``data``."""
    return data.decode("utf-8", "surrogateescape")


def to_bytes(text: str) -> bytes:
    """
    Return the bytes that ``text`` was decoded from.

    :raises UnicodeEncodeError: it has a surrogate that stands for no byte.
    """
    return text.encode("utf-8", "surrogateescape")
