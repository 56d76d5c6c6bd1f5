"""Fixtures for tests that speak to a client port: see :mod:`tests.client_port`."""

from tests.client_port import make_port, port, read

__all__ = ["make_port", "port", "read"]
