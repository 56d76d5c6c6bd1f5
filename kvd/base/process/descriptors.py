"""Raises the file descriptor limit, and divides it among the process's uses."""

import resource
from collections.abc import Callable
from typing import Final

import attrs

RESERVED_DESCRIPTORS: Final = 500
"""
The number of file descriptors reserved for everything except clients.

This covers files, listening ports, peer connections, the reactor, clients being
rejected with status 503, peer connections that have not sent Hello, and aborted
connections that close in the next reactor iteration. An idle member uses 13, plus two
for each other member. With both ports under attack it uses 200.
"""

# The ratio of connections to TLS handshakes if file descriptors are scarce.
_CLIENTS_TO_HANDSHAKES: Final = 10


@attrs.frozen
class ResourceLimits:
    """The functions that get and set resource limits, which tests replace."""

    get: Callable[[int], tuple[int, int]] = resource.getrlimit
    set: Callable[[int, tuple[int, int]], None] = resource.setrlimit


@attrs.frozen(kw_only=True)
class ConnectionLimits:
    """
    The numbers of connections that the available file descriptors allow.

    :ivar handshakes: concurrent TLS handshakes across all ports.
    """

    clients: int
    handshakes: int


def raise_descriptor_limit(wanted: int, limits: ResourceLimits) -> int:
    """
    Raise the soft file descriptor limit to ``wanted``, or to the hard limit.

    :return: the number of descriptors now available, at most ``wanted``.
    """
    soft, hard = limits.get(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    raised = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    if raised > soft:
        try:
            limits.set(resource.RLIMIT_NOFILE, (raised, hard))
        # A container or sandbox may forbid raising the file descriptor limit.
        except OSError, ValueError:
            return soft
    return raised


def divide_descriptors(
    available: int, *, clients: int, handshakes: int, sockets_per_client: int
) -> ConnectionLimits:
    """
    Split the file descriptors between clients and TLS handshakes when there are too
    few.

    Half of the descriptors, but at most ``RESERVED_DESCRIPTORS``, are set aside first
    for the member's own files and peer connections.

    :param sockets_per_client: the number of sockets that each client needs.
    """
    rest = available - min(RESERVED_DESCRIPTORS, available // 2)
    fitting = rest - (rest // (_CLIENTS_TO_HANDSHAKES + 1) if handshakes else 0)
    clients = max(min(clients, fitting // sockets_per_client), 1)
    left = rest - clients * sockets_per_client
    return ConnectionLimits(clients=clients, handshakes=max(min(handshakes, left), 1))
