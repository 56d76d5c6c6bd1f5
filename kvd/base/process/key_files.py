"""Keeps files that only root may read available after ``twistd --uid``."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

FILE_BYTES_MAX: Final = 4 << 20
"""The largest key, certificate or revocation list."""

# This is global, like the privileges of the process.
_read_as_root: Final[dict[str, bytes]] = {}


def read_before_dropping_privileges(paths: Iterable[str]) -> None:
    """Read files for :func:`read_key_file`, which also reports any that are missing."""
    for path in filter(None, paths):
        with suppress(OSError):
            _read_as_root[path] = read_key_file(path)


def read_key_file(path: str) -> bytes:
    """
    Return a file's contents, or those from before the process lost access to it.

    At most ``FILE_BYTES_MAX + 1`` bytes are read, which reveals an oversized file.

    :raises OSError: the file cannot be read.
    """
    try:
        with open(path, "rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except PermissionError:
        if path in _read_as_root:
            return _read_as_root[path]
        raise
    # The process needs no copy, which could bring back a replaced file.
    _read_as_root.pop(path, None)
    return data
