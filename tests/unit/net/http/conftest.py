"""Fixtures for tests of the client port. See :mod:`tests.support.client_port`."""

from tests.support.client_port import make_port, port, read

__all__ = ["make_port", "port", "read"]
