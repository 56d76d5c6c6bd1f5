"""Flushes files to stable storage with the strongest call that the system offers."""

import errno
import fcntl
import os
from typing import Final

# The errors with which a file system reports that it lacks F_FULLFSYNC.
_UNSUPPORTED: Final = frozenset(
    {errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL}
)
# Marks an error with a note, because compiled code cannot subclass OSError.
_FAILED: Final = "an fsync reported this error, so written data may have been lost"


def fsync(descriptor: int) -> None:
    """
    Make the contents and metadata of an open file or directory durable.

    On macOS, ``os.fsync`` leaves the data in the drive's cache, and only
    ``F_FULLFSYNC`` protects it from a power failure (see its ``fsync(2)`` manual page).
    Some network file systems lack that call, and get a plain fsync.

    :raises OSError: the data may not be durable. Do not retry the call.
    """
    try:
        _flush_drive_cache_or_fsync(descriptor)
    except OSError as error:
        error.add_note(_FAILED)
        raise


def _flush_drive_cache_or_fsync(descriptor: int) -> None:
    full_fsync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_fsync is not None:
        try:
            fcntl.fcntl(descriptor, full_fsync)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)


def fdatasync(descriptor: int) -> None:
    """Like :func:`fsync`, but may skip metadata that reading the file does not need."""
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        try:
            os.fdatasync(descriptor)
        except OSError as error:
            error.add_note(_FAILED)
            raise
    else:
        fsync(descriptor)


def is_fsync_failure(error: OSError) -> bool:
    """Return whether :func:`fsync` or :func:`fdatasync` raised an error."""
    return _FAILED in getattr(error, "__notes__", [])
