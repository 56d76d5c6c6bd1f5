"""Provides a fake cluster for the v2 client's tests."""

import pytest

from tests.unit.client.cluster import FakeCluster


@pytest.fixture
def cluster():
    return FakeCluster()
