"""Unix sockets: the paths of ``unix://`` URLs, and files left by a killed process."""

from __future__ import annotations

import errno
import os
import socket
import stat
from contextlib import suppress
from typing import Final

PREFIX: Final = "unix://"
PATH_BYTES_MAX: Final = 107  # Linux's limit
MODE: Final = 0o600  # as etcd's under the usual umask: only this user connects


def socket_path(url: str) -> str:
    """
    Path of a URL: ``unix:///run/kvd.sock``; or etcd's way, ``unix://host:port``, which
    is a file of that name in the current folder.
    """
    return url.removeprefix(PREFIX)


def remove_stale_socket(path: str) -> None:
    """
    Remove a socket on which no process listens: a process that was killed left it.

    :raises OSError: a process listens on it, or the file is no socket.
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
        except BlockingIOError:  # its backlog is full: a process listens
            pass
    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE), path)


def restore_socket_file(path: str) -> None:
    """
    Make the file of a socket again if it was removed: Twisted fails to close the port
    without it.
    """
    with suppress(OSError), open(path, "xb"):
        pass
