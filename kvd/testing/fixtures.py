"""
pytest fixtures that provide kvd members. Enable them in ``conftest.py``::

    pytest_plugins = ["kvd.testing.fixtures"]
"""

from collections.abc import Iterator

import pytest

from kvd.testing.memory.cluster import InMemoryCluster, InMemoryMember
from kvd.testing.process import MemberProcess


@pytest.fixture
def kvd_member() -> Iterator[InMemoryMember]:
    """Provide an in-memory member with virtual time."""
    with InMemoryMember() as member:
        yield member


@pytest.fixture
def kvd_cluster(request: pytest.FixtureRequest) -> Iterator[InMemoryCluster]:
    """
    Provide an in-memory cluster of three members with virtual time.

    For another size, use ``parametrize("kvd_cluster", [5], indirect=True)``.
    """
    with InMemoryCluster(getattr(request, "param", 3)) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def kvd_process() -> Iterator[MemberProcess]:
    """
    Provide one member in a subprocess, shared by all tests and not reset between them.
    """
    with MemberProcess() as member:
        yield member


@pytest.fixture
def kvd_server(kvd_process: MemberProcess) -> MemberProcess:
    """
    Provide a member on a real port that is running and empty when the test starts.
    """
    kvd_process.reset()
    return kvd_process
