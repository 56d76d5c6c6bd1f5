"""Helpers for Unix socket listeners: URL paths and stale socket files."""

import errno
import os
import socket
import stat
from contextlib import suppress
from typing import Final

PREFIX: Final = "unix://"
PATH_BYTES_MAX: Final = 107  # the maximum length of a socket path on Linux
# socket file mode: only the owner can connect, as with etcd and a typical umask
MODE: Final = 0o600


def socket_path(url: str) -> str:
    """
    Return the socket path of a URL such as ``unix:///run/kvd.sock``.

    etcd's form, ``unix://host:port``, names a file in the current directory.
    """
    return url.removeprefix(PREFIX)


def remove_stale_socket(path: str) -> None:
    """
    Remove a socket file left behind by a killed process, if nothing listens on it.

    :raises OSError: a process is listening on the socket, or the file is not a socket.
    """
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise FileExistsError(errno.EEXIST, "the path exists and is not a socket", path)
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            os.unlink(path)
            return
        except BlockingIOError:  # a process is listening, but its backlog is full
            pass
    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE), path)


def restore_socket_file(path: str) -> None:
    """Recreate a deleted socket file, without which Twisted fails to close the port."""
    with suppress(OSError), open(path, "xb"):
        pass
