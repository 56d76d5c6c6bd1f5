"""Fixtures for HTTP/2 tests of the client port. See :mod:`tests.client_port`."""

from tests.client_port import make_port, port

__all__ = ["make_port", "port"]
