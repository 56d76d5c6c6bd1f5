"""Provides a fake JSON gateway for the v3 client's tests."""

import pytest

from tests.unit.client.v3.gateway import FakeGateway


@pytest.fixture
def gateway():
    return FakeGateway()
