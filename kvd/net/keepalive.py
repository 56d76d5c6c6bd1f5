"""TCP keepalive, which detects a peer that vanished without closing its connection."""

import socket


def enable_keepalive(
    sock: socket.socket,
    *,
    idle_seconds: int = 30,
    interval_seconds: int = 15,
    probes: int = 6,
) -> None:
    """
    Make the kernel close a TCP connection whose peer stops responding (RFC 9293 3.8.4).

    That takes two minutes by default. A system that lacks one of the socket options
    uses its own value for it.

    :param idle_seconds: the silence before the first probe.
    :param interval_seconds: the time between probes.
    :param probes: the number of unacknowledged probes that close the connection.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", idle_seconds),
        ("TCP_KEEPALIVE", idle_seconds),  # the same option on macOS
        ("TCP_KEEPINTVL", interval_seconds),
        ("TCP_KEEPCNT", probes),
    ):
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
