"""Sends status notifications to systemd or a compatible supervisor (``sd_notify``)."""

import os
import socket
from collections.abc import Mapping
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


def watchdog_seconds(environ: Mapping[str, str]) -> float:
    """
    Return the unit's ``WatchdogSec=`` if it applies to this process, or else 0.

    The variables are described in ``sd_watchdog_enabled(3)``.
    """
    microseconds, pid = environ.get("WATCHDOG_USEC", ""), str(os.getpid())
    is_enabled = microseconds.isdecimal() and environ.get("WATCHDOG_PID", pid) == pid
    return int(microseconds) / 1e6 if is_enabled else 0.0
