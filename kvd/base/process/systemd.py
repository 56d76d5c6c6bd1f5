"""Sends status notifications to systemd or a compatible supervisor (``sd_notify``)."""

from __future__ import annotations

import socket
from typing import Final

EXIT_NO_RESTART: Final = 78
"""
The exit status for failures that need an operator (``EX_CONFIG`` in ``sysexits.h``).

With ``RestartPreventExitStatus=78``, systemd does not restart the process.
"""


def notify(path: str, message: str) -> None:
    """
    Send one datagram to the supervisor's socket.

    :param path: the socket's path. ``@name`` denotes a Linux abstract socket.
    :raises OSError: nothing is listening on the socket.
    """
    address = f"\0{path[1:]}" if path.startswith("@") else path
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(message.encode(), address)
