"""
Fixtures that run kvd next to a real etcd 3.4 for the conformance tables.

``TEST_CONFORMANCE_SUBJECT=etcd`` replaces kvd with a second etcd. No difference is
allowed then, which tests the comparison itself.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from tests.conformance.rows import Row
from tests.conformance.side_by_side import ComparedServer, ServerPair
from tests.support.servers import (
    Implementation,
    Server,
    cluster,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)

from .v3_sides import Row as V3Row
from .v3_sides import V3Pair

SUBJECT = Implementation(os.environ.get("TEST_CONFORMANCE_SUBJECT", "kvd"))
ALIKE = {"cors": "*"}
"""Options whose defaults differ on purpose. ``test_origins`` tests the difference."""
STEADY = {"election-timeout": 5000}
"""Options that keep the first leader in place, even on a busy machine."""


@pytest.fixture(scope="session")
def oracle() -> None:
    """Skip the test if etcd is not installed, or fail it in CI."""
    if missing_tools("etcd"):
        pytest.skip("no etcd 3.4 (Debian 12: etcd-server)")


@contextmanager
def started_pairs(
    folders: pytest.TempPathFactory,
) -> Iterator[Callable[..., list[Server]]]:
    """Yield a factory for running (etcd, kvd) single-member clusters."""
    started: list[Server] = []

    def make(**options: object) -> list[Server]:
        directory = folders.mktemp("alone")
        servers = [
            single_member(make, directory / role, **{**ALIKE, **options})
            for role, make in (("oracle", Implementation.ETCD), ("subject", SUBJECT))
        ]
        for server in servers:
            start_all([server])
            started.append(server)
        return servers

    yield make
    kill_all(started)


@pytest.fixture(scope="module")
def lone_servers(oracle, tmp_path_factory) -> Iterator[Callable[..., list[Server]]]:
    """A factory for pairs of single-member clusters, shared within a test module."""
    with started_pairs(tmp_path_factory) as make:
        yield make


@pytest.fixture(scope="session")
def pair(oracle, tmp_path_factory) -> Iterator[ServerPair]:
    """The etcd and kvd pair that most conformance tables share."""
    with started_pairs(tmp_path_factory) as make:
        shared = ServerPair(*(ComparedServer(server.port) for server in make()))
        yield shared
        shared.close()


@pytest.fixture(scope="session")
def v3_pair(pair) -> Iterator[V3Pair]:
    """The shared etcd and kvd pair, accessed over gRPC."""
    shared = V3Pair(side.port for side in pair.sides)
    yield shared
    shared.close()


@pytest.fixture
def fresh_servers(lone_servers) -> Iterator[Callable[..., list[Server]]]:
    """
    A factory for private server pairs, for tests that restart or need fresh counters.
    """
    instance: list[Server] = []

    def make(**options: object) -> list[Server]:
        instance.extend(lone_servers(**options))
        return instance

    yield make
    kill_all(instance)


@contextmanager
def started_clusters(folders: pytest.TempPathFactory) -> Iterator[Callable[..., list]]:
    """Yield a factory for running (etcd, kvd) three-member clusters."""
    instance: list[Server] = []

    def make_both(**options: object) -> list[list[Server]]:
        both = []
        for role, make in (("oracle", Implementation.ETCD), ("subject", SUBJECT)):
            directory = folders.mktemp("three")
            servers = cluster(make, directory / role, 3, **{**ALIKE, **options})
            instance.extend(servers)
            start_all(servers)
            both.append(servers)
        return both

    yield make_both
    kill_all(instance)


@pytest.fixture(scope="module")
def make_clusters(oracle, tmp_path_factory) -> Iterator[Callable[..., list]]:
    """A factory for pairs of three-member clusters, shared within a test module."""
    with started_clusters(tmp_path_factory) as make:
        yield make


@pytest.fixture(scope="session")
def follower_pair(oracle, tmp_path_factory) -> Iterator[ServerPair]:
    """One follower from each of the three-member clusters."""
    with started_clusters(tmp_path_factory) as make:
        followers = []
        for servers in make(**STEADY):
            leader = servers[0].leader_name()
            follower = next(server for server in servers if server.name != leader)
            followers.append(
                ComparedServer(follower.port, {follower.cluster_id(): "<cluster>"})
            )
        shared = ServerPair(*followers)
        yield shared
        shared.close()


def check(pair: ServerPair, row: Row) -> None:
    """Assert that the servers respond alike, unless the row expects a difference."""
    difference = pair.difference(row)
    if row.deviation and SUBJECT is Implementation.KVD:
        assert difference, f"the deliberate deviation is gone: {row.deviation}"
    else:
        assert not difference, difference


@pytest.fixture
def agree(pair) -> Callable[[Row], None]:
    """A function that checks a row on two single-member clusters."""
    return lambda row: check(pair, row)


@pytest.fixture
def followers_agree(follower_pair) -> Callable[[Row], None]:
    """A function that checks a row on one follower of each cluster."""
    return lambda row: check(follower_pair, row)


@pytest.fixture
def v3_agree(v3_pair) -> Callable[[V3Row], None]:
    """A function that checks a v3 row on two single-member clusters."""

    def agree(row: V3Row) -> None:
        difference = v3_pair.difference(row.steps(v3_pair.begin()))
        if row.deviation and SUBJECT is Implementation.KVD:
            assert difference, f"the deliberate deviation is gone: {row.deviation}"
        else:
            assert not difference, difference

    return agree
