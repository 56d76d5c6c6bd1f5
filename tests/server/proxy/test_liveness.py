"""TCP keepalive settings, which detect that a member's host is down."""

from __future__ import annotations

import socket

from twisted.internet.interfaces import ITCPTransport
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.ssl import optionsForClientTLS
from twisted.internet.testing import StringTransport
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from zope.interface import directlyProvides

from kvd.server.proxy.client import KEEPALIVE_SECONDS, enable_keepalive


class Transport:
    """A fake TCP transport backed by a real, unconnected socket."""

    def __init__(self, handle):
        self.handle = handle
        directlyProvides(self, ITCPTransport)

    def getHandle(self):
        return self.handle


def keepalive_options(write_milliseconds, wrapped=lambda transport: transport):
    with socket.socket() as handle:
        transport = Transport(handle)
        enable_keepalive(wrapped(transport), write_milliseconds=write_milliseconds)
        assert handle.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        return [
            handle.getsockopt(socket.IPPROTO_TCP, option)
            for option in (socket.TCP_KEEPIDLE, socket.TCP_USER_TIMEOUT)
        ]


def test_keepalive_probes_and_write_timeout_are_configured():
    assert keepalive_options(5000) == [KEEPALIVE_SECONDS, 5000]


def test_zero_write_timeout_keeps_the_system_default():
    assert keepalive_options(0) == [KEEPALIVE_SECONDS, 0]


def test_keepalive_is_enabled_on_the_socket_under_tls():
    def secured(transport):
        factory = TLSMemoryBIOFactory(optionsForClientTLS("kvd"), True, Factory())
        instance = TLSMemoryBIOProtocol(factory, Protocol())
        instance.transport = transport
        directlyProvides(instance, ITCPTransport)
        return instance

    assert keepalive_options(5000, secured) == [KEEPALIVE_SECONDS, 5000]


def test_keepalive_setup_ignores_a_non_tcp_transport():
    transport = StringTransport()
    enable_keepalive(transport, write_milliseconds=5000)
    assert transport.value() == b""
