"""Notifies systemd, or another supervisor with its protocol, through its socket."""

from __future__ import annotations

import socket
from typing import Final

EXIT_NO_RESTART: Final = 78
"""
Exit status of a process that only an operator can help, ``EX_CONFIG`` of ``sysexits.h``: with
``RestartPreventExitStatus=78`` systemd does not start it again.
"""


def notify(path: str, message: str) -> None:
    """
    Send one datagram to the supervisor's socket.

    :param path: ``@name`` is a socket without a file, of Linux's.
    :raises OSError: there is no listener.
    """
    address = f"\0{path[1:]}" if path.startswith("@") else path
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(message.encode(), address)
