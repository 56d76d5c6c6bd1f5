"""Runs the commands of docs/operations/members.rst."""

import shutil
import signal

from tests.support.docs_runner import DocsRunner, needs_clients
from tests.support.pages import Line, named_block
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST
from tests.support.terminals import BackgroundProcess
from tests.support.urls import open_url

PAGE = "docs/operations/members.rst"


def wait_removed(reader: DocsRunner, member: BackgroundProcess) -> None:
    """Wait for a removed member to exit."""
    reader.servers.remove(member)
    assert member.process.wait(WAIT_TIMEOUT_SECONDS) == 1
    assert "stopping this member permanently" in member.output()


def is_healthy(port: str) -> bool:
    try:
        with open_url(f"http://{HOST}:{port}/health", timeout=5):
            return True
    except OSError:  # also for a status of 503
        return False


def test_documented_membership_changes_work(reader):
    def do(*names: str) -> None:
        reader.follow(named_block(PAGE, name) for name in names)

    def wait_for_voters(count: int, times: int) -> None:
        logged = f"voters={count} learners=0"
        until(lambda: one.output().count(logged) == times, one.output)

    def remove_fourth() -> None:
        do("remove")
        wait_removed(reader, reader.servers[-1])
        shutil.rmtree(reader.directory / "etcd-4.kvd")

    needs_clients()
    one, two, three = reader.three()
    do("endpoints", "add", "start")
    wait_for_voters(4, times=1)
    reader.wait_ready()  # Each member applies the promotion.
    do("check")
    remove_fourth()

    do("add-learner", "start")
    reader.type([Line("curl -s http://127.0.0.1:42379/health", '{"health":"true"}\n')])
    do("promote")
    wait_for_voters(4, times=2)
    remove_fourth()

    reader.end_one(three, signal.SIGKILL)
    shutil.rmtree(reader.directory / "etcd-3.kvd")
    # It may have been the leader.
    for shown in ("12379", "22379"):
        until(lambda port=reader.ports[shown]: is_healthy(port), "a leader of the rest")
    do("replace", "start-replacement")
    # Logged at the first start, after both removals of etcd-4, and for the new etcd-3.
    wait_for_voters(3, times=4)

    url = "http://127.0.0.1:42380"
    reader.type([Line(f"kvctl member update etcd-2 {url}", "Updated member ...\n")])
    assert reader.end_one(two) == 0
    reader.start(
        "kvd --config conf/cluster/etcd-2.yml "
        f"--listen-peer-urls {url} --initial-advertise-peer-urls {url}"
    )
    reader.wait_ready()
    reader.type([Line("kvctl member list | grep =etcd-2", f"...peerURLs={url} ...\n")])
    assert reader.stop() == [0, 0, 0]
