"""Fixtures for tests that speak HTTP/2 to a client port: see :mod:`tests.client_port`."""

from tests.client_port import make_port, port

__all__ = ["make_port", "port"]
