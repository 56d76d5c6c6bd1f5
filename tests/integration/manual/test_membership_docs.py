"""Runs the commands of "Changing the members" in docs/operations/cluster-setup.rst."""

from __future__ import annotations

import shutil
import signal
from urllib.request import urlopen

from tests.support.docs_runner import Chapter, DocsRunner, needs_clients
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST
from tests.support.terminals import BackgroundProcess


def wait_removed(reader: DocsRunner, member: BackgroundProcess) -> None:
    """Wait for a removed member to exit."""
    reader.servers.remove(member)
    assert member.process.wait(WAIT_TIMEOUT_SECONDS) == 1
    assert "stopping this member permanently" in member.output()


def is_healthy(port: str) -> bool:
    try:
        with urlopen(f"http://{HOST}:{port}/health", timeout=5):
            return True
    except OSError:  # also for a status of 503
        return False


def test_documented_membership_changes_work(reader):
    needs_clients()
    chapter = Chapter(
        reader, "docs/operations/cluster-setup.rst", "Changing the members"
    )
    one, two, three = reader.three()
    chapter.type("member list")

    chapter.type("member add etcd-4")
    start = chapter.left[0]
    four = chapter.start("--name etcd-4")
    chapter.type("cluster-health")
    one.wait_for_output("voters=4 learners=0")

    removal, erasure = chapter.left[:2]
    chapter.type("member remove")
    wait_removed(reader, four)
    chapter.type("rm -r etcd-4.kvd")

    chapter.type("member add etcd-4 --learner")
    reader.do(start)
    four = reader.servers[-1]
    chapter.type("member list")
    chapter.type("member promote")
    until(lambda: one.output().count("voters=4 learners=0") == 2, "its vote")
    reader.do(removal)
    wait_removed(reader, four)
    reader.do(erasure)

    reader.end_one(three, signal.SIGKILL)
    shutil.rmtree(reader.directory / "etcd-3.kvd")
    # It may have been the leader.
    for shown in ("12379", "22379"):
        until(lambda port=reader.ports[shown]: is_healthy(port), "a leader of the rest")
    chapter.type("member remove")
    chapter.type("member add etcd-3")
    three = chapter.start("etcd-3.yml")
    # Logged at the first start, after both removals of etcd-4, and for the new etcd-3.
    until(lambda: one.output().count("voters=3 learners=0") == 4, "its vote")

    chapter.type("member update")
    assert reader.end_one(two) == 0
    chapter.start("etcd-2.yml")
    chapter.type("member list")
    assert chapter.left == []
    assert reader.stop() == [0, 0, 0]
