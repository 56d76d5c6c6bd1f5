"""
Rolling upgrades from earlier releases, under load. Run them with ``make upgrade``.

Each release is taken from its commit, and runs with today's dependencies.
"""

from __future__ import annotations

import itertools
import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Self

import attrs
import pytest

from kvd.client import ClientError
from kvd.client.sync import Client
from kvd.client.v3 import prefix
from kvd.raft.codec import encode_message
from kvd.raft.messages import EntryKind, Propose
from tests.servers import Implementation, Server, cluster, kill_all, start_all

ROOT = Path(__file__).parents[2]
# The commit, main module and highest feature level of each release.
RELEASES = {
    "1.0.0": ("4b0cdd1bf3c257c2e2949f8935ad503342aefd82", "kvd.command", 4),
    "2.0.0": ("d24a7a5ffcfb26a85e8fdb6720d8c2a0d1bcbd99", "kvd.cli.command", 5),
}
# Enough for the previous release to compact its log while a member is stopped.
WRITES_PER_STEP = 150
SNAPSHOT_OPTIONS = {"snapshot-count": 50, "snapshot-catchup-entries": 10}


@attrs.frozen
class Release:
    """An earlier release, unpacked in ``source``."""

    version: str
    source: Path
    main: str
    feature_level: int

    def command(self, *arguments: object) -> list[str]:
        """Return the command line that runs this release's ``kvd``."""
        program = f"import sys; sys.path.insert(0, {str(self.source)!r}); "
        program += f"from {self.main} import main; main()"
        return [sys.executable, "-c", program, *map(str, arguments)]


class VersionedServer(Server):
    """A member that runs the release in ``previous``, or else the current code."""

    previous: Release | None = None

    def _command(self, file: Path) -> list[str]:
        if self.previous is None:
            return super()._command(file)
        return self.previous.command("--config-file", file)

    def metric(self, name: str) -> float | None:
        for line in self.fetch("/metrics")[2].decode().splitlines():
            if line.startswith(f"{name} "):
                return float(line.split()[1])
        return None


def wait_until(condition: Callable[[], object]) -> None:
    for _ in range(3000):
        if condition():
            return
        time.sleep(0.05)
    raise AssertionError("the condition never became true")


class Load:
    """
    Writes new keys through both APIs and all members, until it is stopped.

    :ivar revisions: the revision of each acknowledged v3 write, in order.
    :ivar indexes: the index of each acknowledged v2 write, in order.
    """

    def __init__(self, servers: list[VersionedServer]) -> None:
        self._servers = servers
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self.revisions: dict[str, int] = {}
        self.indexes: dict[str, int] = {}

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()

    def _write(self) -> None:
        with Client([server.url for server in self._servers]) as client:
            for number, server in enumerate(itertools.cycle(self._servers)):
                if self._stopping.is_set():
                    return
                key = f"/load/{number}"
                status, _, body = server.fetch(f"/v2/keys{key}", "PUT", "value=v")
                if status == 201:
                    self.indexes[key] = json.loads(body)["node"]["modifiedIndex"]
                try:
                    self.revisions[key] = client.put(key, "v")
                except ClientError:
                    continue  # The write was in flight on the member that was stopped.

    def wait_for_more_writes(self) -> None:
        goal = len(self.revisions) + WRITES_PER_STEP
        wait_until(lambda: len(self.revisions) >= goal)


@pytest.fixture(params=RELEASES)
def previous(request, tmp_path) -> Release:
    commit, main, feature_level = RELEASES[request.param]
    command = ["git", "-C", ROOT, "archive", commit, "kvd", "twisted"]
    archive = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
    directory = tmp_path / "previous"
    directory.mkdir()
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return Release(request.param, directory, main, feature_level)


@pytest.fixture
def servers(tmp_path, previous) -> Iterator[list[VersionedServer]]:
    """A running cluster of three members of the previous release."""
    servers = [
        VersionedServer(server.implementation, server.location, server.options)
        for server in cluster(Implementation.KVD, tmp_path, 3, **SNAPSHOT_OPTIONS)
    ]
    for server in servers:
        server.previous = previous
    start_all(servers)
    yield servers
    kill_all(servers)


def restart(server: VersionedServer, previous: Release | None, load: Load) -> None:
    """Restart a member with another version, after the others have moved far ahead."""
    assert server.stop() == 0
    load.wait_for_more_writes()
    server.previous = previous
    server.start()
    server.wait_ready(index=max(load.indexes.values()))
    load.wait_for_more_writes()


def feature_levels(servers: list[VersionedServer]) -> set[float | None]:
    return {server.metric("kvd_feature_level") for server in servers}


def assert_has_every_write(server: VersionedServer, load: Load) -> None:
    with Client([server.url]) as client:
        stored = {kv.name: kv.mod_revision for kv in client.scan(prefix("/load/"))}
    assert load.revisions.items() <= stored.items()
    nodes = json.loads(server.fetch("/v2/keys/load?quorum=true")[2])["node"]["nodes"]
    stored = {node["key"]: node["modifiedIndex"] for node in nodes}
    assert load.indexes.items() <= stored.items()


@pytest.mark.parametrize("leader_first", [False, True])
def test_rolling_upgrade_under_load_loses_no_write_watch_event_or_lease(
    servers, previous, leader_first
):
    """One member is also rolled back, which must work until the last is upgraded."""
    leader = servers[0].leader_name()
    first, second, last = sorted(
        servers, key=lambda server: server.name == leader, reverse=leader_first
    )
    with Client([server.url for server in servers]) as client:
        lease = client.lease(15)
        client.put("/session", "alive", lease=lease)
        watch = client.watch(prefix("/load/"), relist=False)
        with Load(servers) as load:
            load.wait_for_more_writes()
            for server, version in [
                (first, None),
                (second, None),
                (first, previous),
                (first, None),
            ]:
                restart(server, version, load)
                assert feature_levels(servers) == {previous.feature_level}
            restart(last, None, load)
            newest = last.metric("kvd_feature_level_max")
            assert newest > previous.feature_level
            wait_until(lambda: feature_levels(servers) == {newest})
            load.wait_for_more_writes()

        for numbers in (load.revisions.values(), load.indexes.values()):
            assert list(numbers) == sorted(set(numbers))
        first_revision, final = (
            min(load.revisions.values()),
            client.put("/load/end", ""),
        )
        watched = [watch.next(60).revision for _ in range(first_revision, final + 1)]
        assert watched == list(range(first_revision, final + 1))
        assert client.get("/session").text == "alive"

    kill_all(servers)
    start_all(servers)
    for server in servers:
        assert_has_every_write(server, load)


def test_upgraded_cluster_returns_to_the_previous_release_with_its_backup(
    servers, previous, tmp_path
):
    """See "Rolling back from a backup" in ``docs/operations/upgrades.rst``."""
    first, backup = servers[0], tmp_path / "before"
    with Client([first.url]) as client:
        client.put("key", "before")
    paths = ("--data-dir", first.options["data-dir"], "--backup-dir", backup)
    subprocess.run(previous.command("backup", *paths), check=True)
    kill_all(servers)
    for server in servers:
        server.previous = None
    start_all(servers)
    wait_until(lambda: previous.feature_level not in feature_levels(servers))
    kill_all(servers)

    first.previous = previous
    if previous.version == "1.0.0":
        first.options |= {"data-dir": str(backup), "force-new-cluster": True}
    else:
        restored = first.options["data-dir"] = str(tmp_path / "restored")
        command = previous.command("restore", backup, "--data-dir", restored)
        subprocess.run(command, check=True)
    first.start()
    first.wait_ready()
    with Client([first.url]) as client:
        assert client.get("key").text == "before"


@pytest.mark.parametrize("previous", ["1.0.0"], indirect=True)
@pytest.mark.parametrize("term", [0, 7])
def test_kvd_1_0_rejects_only_proposals_that_are_bound_to_a_term(previous, term):
    """It would ignore the term, and the write could then be applied twice."""
    data = encode_message(Propose(1, 2, term, ((EntryKind.NORMAL, b"x"),)))
    program = f"from kvd.raft.codec import decode_message; decode_message({data!r})"
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=previous.source,
        capture_output=True,
        check=False,
    )
    assert done.returncode == bool(term)
    assert (b"bytes after the message" in done.stderr) == bool(term)
