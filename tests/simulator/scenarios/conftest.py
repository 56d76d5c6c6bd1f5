"""Fixtures for simulations, in which members are expected to log failures."""

import pytest


@pytest.fixture(autouse=True)
def logged_failures():
    """Allow logged failures, because the simulator's checkers decide what is a bug."""
    return []
