"""Provides an in-memory member, and a client whose requests can be made to fail."""

import warnings

import pytest

from kvd.testing import InMemoryMember, LeftoverWarning
from tests.unit.client.recipes.wire import Store, Wire


@pytest.fixture
def member():
    member = InMemoryMember()
    yield member
    # Tests leave locks held and watches open.
    with warnings.catch_warnings(action="ignore", category=LeftoverWarning):
        member.close()


@pytest.fixture
def run(member):
    return member.result_of


@pytest.fixture
def wire(member):
    return Wire(member)


@pytest.fixture
def client(member, wire):
    """The client under test."""
    return member.v3_client(http=wire)


@pytest.fixture
def other(member):
    """A client without faults."""
    return member.v3_client()


@pytest.fixture
def store(member, other):
    return Store(member, other)
