"""Fixtures for tests of gRPC calls: a port with a few methods of the v3 API."""

import pytest

from tests.unit.frontend.grpc.calls import GrpcPort


@pytest.fixture
def port():
    return GrpcPort()


@pytest.fixture
def client(port):
    return port.client()
