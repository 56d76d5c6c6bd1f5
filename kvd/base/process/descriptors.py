"""
Limits on file descriptors, and their division between clients, handshakes and the
member.
"""

from __future__ import annotations

import resource
from collections.abc import Callable
from typing import Final

import attrs

RESERVED_DESCRIPTORS: Final = 500
"""
Number of descriptors for everything but clients: files, ports, other members, the reactor,
clients that are told that there is no room, connections without a Hello on the peer port, and
connections that were cut off but close a turn later. An idle member takes 13, and two for each
other member; with both ports under attack it takes 200.
"""

_CLIENTS_TO_HANDSHAKES: Final = 10  # the ratio of the defaults of both options


@attrs.frozen
class Limits:
    """
    Reads and sets the process's limit of descriptors: the soft one, and the hard one up
    to which it may be raised.
    """

    get: Callable[[int], tuple[int, int]] = resource.getrlimit
    set: Callable[[int, tuple[int, int]], None] = resource.setrlimit


@attrs.frozen(kw_only=True)
class ConnectionLimits:
    """
    The numbers of connections for which there are descriptors.

    :ivar handshakes: TLS handshakes under way on all ports together.
    """

    clients: int
    handshakes: int


def raise_descriptor_limit(wanted: int, limits: Limits) -> int:
    """
    Raise the soft limit as far as it is needed and the hard one lets us.

    :return: how many descriptors the process may have now, ``wanted`` for no limit.
    """
    soft, hard = limits.get(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    raised = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    if raised > soft:
        try:
            limits.set(resource.RLIMIT_NOFILE, (raised, hard))
        except (OSError, ValueError):  # a container or a sandbox may say no
            return soft
    return raised


def divide_descriptors(
    available: int, *, clients: int, handshakes: int, sockets_per_client: int
) -> ConnectionLimits:
    """
    Divide too few descriptors: half of them are the member's own, but no more than it
    ever needs.

    :param sockets_per_client: number of sockets that a client takes.
    """
    rest = available - min(RESERVED_DESCRIPTORS, available // 2)
    fitting = rest - (rest // (_CLIENTS_TO_HANDSHAKES + 1) if handshakes else 0)
    clients = max(min(clients, fitting // sockets_per_client), 1)
    left = rest - clients * sockets_per_client
    return ConnectionLimits(clients=clients, handshakes=max(min(handshakes, left), 1))
