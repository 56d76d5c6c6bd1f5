"""
The pair that the tables run against: kvd, and a real etcd 3.4 beside it.

``KVD_CONFORMANCE_SUBJECT=etcd`` puts a second etcd in kvd's place: then nothing may
differ at all, which is how the comparison itself is checked.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from tests.conformance.rows import Row
from tests.conformance.side_by_side import Pair, Side
from tests.servers import (
    Make,
    Server,
    cluster,
    kill_all,
    lone_member,
    missing_tools,
    start_all,
)

from .v3_sides import Row as V3Row
from .v3_sides import V3Pair

SUBJECT = Make(os.environ.get("KVD_CONFORMANCE_SUBJECT", "kvd"))
ALIKE = {"cors": "*"}
"""Options whose defaults differ on purpose; ``test_origins`` has the difference."""
STEADY = {"election-timeout": 5000}
"""Options of a cluster that keeps its first leader, also on a machine that is busy."""


@pytest.fixture(scope="session")
def oracle() -> None:
    """Skip without etcd, unless this is CI: there it is an error."""
    missing = missing_tools("etcd")
    if missing and os.environ.get("CI") == "true":
        pytest.fail("CI without etcd proves nothing: install etcd-server")
    if missing:
        pytest.skip("no etcd 3.4 (Debian 12: etcd-server)")


@contextmanager
def started_pairs(
    folders: pytest.TempPathFactory,
) -> Iterator[Callable[..., list[Server]]]:
    """Make started pairs of one-member clusters, etcd's first; they end with the context."""
    started: list[Server] = []

    def make(**options: object) -> list[Server]:
        folder = folders.mktemp("alone")
        servers = [
            lone_member(make, folder / role, **{**ALIKE, **options})
            for role, make in (("oracle", Make.ETCD), ("subject", SUBJECT))
        ]
        for server in servers:
            start_all([server])
            started.append(server)
        return servers

    yield make
    kill_all(started)


@pytest.fixture(scope="module")
def lone_servers(oracle, tmp_path_factory) -> Iterator[Callable[..., list[Server]]]:
    """Make pairs of one-member clusters for the tests of one file."""
    with started_pairs(tmp_path_factory) as make:
        yield make


@pytest.fixture(scope="session")
def pair(oracle, tmp_path_factory) -> Iterator[Pair]:
    """The pair that most tables share."""
    with started_pairs(tmp_path_factory) as make:
        shared = Pair(*(Side(server.port) for server in make()))
        yield shared
        shared.close()


@pytest.fixture(scope="session")
def v3_pair(pair) -> Iterator[V3Pair]:
    """The same two members, asked by gRPC."""
    shared = V3Pair(side.port for side in pair.sides)
    yield shared
    shared.close()


@pytest.fixture
def fresh_servers(lone_servers) -> Iterator[Callable[..., list[Server]]]:
    """Make pairs of this test's own, to restart or to count from the start."""
    made: list[Server] = []

    def make(**options: object) -> list[Server]:
        made.extend(lone_servers(**options))
        return made

    yield make
    kill_all(made)


@contextmanager
def started_clusters(folders: pytest.TempPathFactory) -> Iterator[Callable[..., list]]:
    """Make started clusters of three, etcd's first; they end with the context."""
    made: list[Server] = []

    def make_both(**options: object) -> list[list[Server]]:
        both = []
        for role, make in (("oracle", Make.ETCD), ("subject", SUBJECT)):
            folder = folders.mktemp("three")
            servers = cluster(make, folder / role, 3, **{**ALIKE, **options})
            made.extend(servers)
            start_all(servers)
            both.append(servers)
        return both

    yield make_both
    kill_all(made)


@pytest.fixture(scope="module")
def make_clusters(oracle, tmp_path_factory) -> Iterator[Callable[..., list]]:
    """Make two clusters of three for the tests of one file."""
    with started_clusters(tmp_path_factory) as make:
        yield make


@pytest.fixture(scope="session")
def follower_pair(oracle, tmp_path_factory) -> Iterator[Pair]:
    """A follower of each cluster of three."""
    with started_clusters(tmp_path_factory) as make:
        followers = []
        for servers in make(**STEADY):
            leader = servers[0].leader_name()
            follower = next(each for each in servers if each.name != leader)
            followers.append(Side(follower.port, {follower.cluster_id(): "<cluster>"}))
        shared = Pair(*followers)
        yield shared
        shared.close()


def check(pair: Pair, row: Row) -> None:
    """Nothing may differ, but for what is meant to."""
    difference = pair.difference(row)
    if row.meant and SUBJECT is Make.KVD:
        assert difference, f"no longer differs, though meant: {row.meant}"
    else:
        assert not difference, difference


@pytest.fixture
def agree(pair) -> Callable[[Row], None]:
    """Run a row on two lone members."""
    return lambda row: check(pair, row)


@pytest.fixture
def followers_agree(follower_pair) -> Callable[[Row], None]:
    """Run a row on a follower of each of two clusters."""
    return lambda row: check(follower_pair, row)


@pytest.fixture
def v3_agree(v3_pair) -> Callable[[V3Row], None]:
    """Run a row of the v3 API on two lone members; nothing but what is meant differs."""

    def agree(row: V3Row) -> None:
        difference = v3_pair.difference(row.steps(v3_pair.begin()))
        if row.meant and SUBJECT is Make.KVD:
            assert difference, f"no longer differs, though meant: {row.meant}"
        else:
            assert not difference, difference

    return agree
