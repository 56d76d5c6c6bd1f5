"""Network partition tests, with three members at the addresses used in the guide."""

import json
import sys
import time
from pathlib import Path

import pytest

from tests.integration.conftest import require
from tests.support.lan import HOSTS, Lan
from tests.support.namespaces import namespaces_possible
from tests.support.polling import until
from tests.support.servers import missing_tools

# The guide's configuration, with a temporary data directory and a longer election
# timeout to avoid spurious elections on a busy machine.
FILE = """\
name: etcd-{number}
data-dir: {directory}/data/etcd-{number}
listen-client-urls: http://10.10.0.{number}:2379,http://127.0.0.1:2379
advertise-client-urls: http://10.10.0.{number}:2379,http://127.0.0.1:2379
listen-peer-urls: http://10.10.0.{number}:2380
initial-advertise-peer-urls: http://10.10.0.{number}:2380
initial-cluster: etcd-1=http://10.10.0.1:2380,etcd-2=http://10.10.0.2:2380,\
etcd-3=http://10.10.0.3:2380
initial-cluster-token: etcd-cluster-token
initial-cluster-state: new
election-timeout: 2000
"""
KVD = [sys.executable, "-c", "from kvd.cli.command import main; main()"]
ENDPOINTS = ",".join(f"http://10.10.0.{number}:2379" for number in HOSTS)

pytestmark = pytest.mark.netns


class Cluster:
    """Three members on separate virtual hosts, with client helpers."""

    def __init__(self, lan: Lan, directory: Path) -> None:
        self.lan = lan
        self.directory = directory
        for number in HOSTS:
            file = directory / f"etcd-{number}.yml"
            file.write_text(FILE.format(number=number, directory=directory))

    def start(self, number):
        file = self.directory / f"etcd-{number}.yml"
        self.lan.start(
            number,
            [*KVD, "--config-file", str(file)],
            self.directory / f"log-{number}",
            self.directory,
        )

    def log(self, number):
        return (self.directory / f"log-{number}").read_text()

    def put(self, number, key, value, where=None):
        url = f"http://10.10.0.{number}:2379/v2/keys{key}"
        if where is not None:
            url = f"http://127.0.0.1:2379/v2/keys{key}"
        where = where or self.lan.switch
        return self.lan.curl(where, url, "-XPUT", "-d", f"value={value}")[0]

    def get(self, number, key, where=None, quorum=False):
        address = "127.0.0.1" if where is not None else f"10.10.0.{number}"
        query = "" if quorum else "?quorum=false"
        status, body = self.lan.curl(
            where or self.lan.switch, f"http://{address}:2379/v2/keys{key}{query}"
        )
        return json.loads(body)["node"]["value"] if status == 200 else status

    def leader_seen_by(self, number):
        """
        Return the leader's number according to this member, or 0 if it has no leader.
        """
        status, body = self.lan.curl(
            self.lan.host(number), "http://127.0.0.1:2379/v2/members/leader"
        )
        return int(json.loads(body)["name"][-1]) if status == 200 else 0

    def etcdctl(self, *arguments):
        return self.lan.run(
            self.lan.switch, "etcdctl", "--endpoints", ENDPOINTS, *arguments
        )

    def healthy(self):
        done = self.etcdctl("cluster-health")
        return done.returncode == 0 and "cluster is healthy" in done.stdout


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    require(namespaces_possible(), "root and network namespaces (iproute2)")
    require(not missing_tools("etcdctl", "curl"), "etcdctl and curl")
    lan = Lan()
    cluster = Cluster(lan, tmp_path_factory.mktemp("guide"))
    try:
        lan.up()
        for number in HOSTS:
            cluster.start(number)
        yield cluster
    finally:
        lan.down()


@pytest.fixture
def guide(started):
    """The cluster, which each test leaves healthy."""
    until(started.healthy, "the cluster is healthy")
    return started


def term_seen_by(guide, number):
    _, body = guide.lan.curl(
        guide.lan.host(number), "http://127.0.0.1:2379/v2/keys/?quorum=false", "-i"
    )
    return next(line for line in body.splitlines() if "X-Raft-Term" in line)


def test_configuration_from_the_clustering_docs_starts_a_working_cluster(guide):
    listed = guide.etcdctl("member", "list").stdout.splitlines()
    for number in HOSTS:
        (line,) = (line for line in listed if f" name=etcd-{number} " in line)
        assert f"peerURLs=http://10.10.0.{number}:2380 " in line
        clients = line.split("clientURLs=")[1].split()[0].split(",")
        assert sorted(clients) == [
            f"http://10.10.0.{number}:2379",
            "http://127.0.0.1:2379",
        ]
        # No option in the file causes a warning.
        until(lambda number=number: "using data directory" in guide.log(number))
        assert " warn " not in guide.log(number).partition("using data directory")[0]
    assert guide.etcdctl("set", "/from/guide", "works").returncode == 0
    for number in HOSTS:
        assert guide.get(number, "/from/guide", quorum=True) == "works"
        here = guide.lan.host(number)
        assert guide.get(number, "/from/guide", where=here) == "works"
    for number in HOSTS:
        assert guide.lan.stop(number) == 0
    for number in HOSTS:
        guide.start(number)
    until(guide.healthy, "the cluster is healthy again")
    assert guide.get(2, "/from/guide", quorum=True) == "works"


def test_partitioned_leader_is_replaced_and_catches_up(guide):
    leader = guide.leader_seen_by(1)
    assert leader in HOSTS
    others = [number for number in HOSTS if number != leader]
    assert guide.put(leader, "/before", "1") == 201
    guide.lan.pull_cable(leader)
    here = guide.lan.host(leader)

    def led_by_another():
        return {guide.leader_seen_by(other) for other in others} < {*others}

    until(led_by_another, "the others have a leader")
    # The majority keeps serving reads and writes.
    for number in others:
        assert guide.put(number, f"/during/{number}", "2") == 201
        assert guide.get(number, "/before", quorum=True) == "1"
    # The isolated member serves local reads, but no writes or default reads.
    assert guide.get(leader, "/before", where=here) == "1"
    assert guide.put(leader, "/lost", "x", where=here) in (500, 503)
    assert guide.get(leader, "/before", where=here, quorum=True) in (500, 503)
    assert guide.get(leader, f"/during/{others[0]}", where=here) == 404
    guide.lan.plug_in(leader)
    until(guide.healthy, "all are healthy")
    for number in others:
        assert guide.get(leader, f"/during/{number}", quorum=True) == "2"
    assert guide.put(leader, "/after", "3") == 201
    terms = set()
    for number in HOSTS:
        assert guide.get(number, "/after", quorum=True) == "3"
        # An unacknowledged write is present on all members or on none.
        terms.add(guide.get(number, "/lost", quorum=True))
    assert len(terms) == 1


def test_partitioned_follower_rejoins_without_causing_an_election(guide):
    leader = guide.leader_seen_by(1)
    follower = next(number for number in HOSTS if number != leader)
    term = term_seen_by(guide, leader)
    guide.lan.pull_cable(follower)
    for item in range(5):
        assert guide.put(leader, f"/while/{item}", item) == 201
        time.sleep(1)  # more than two election timeouts in total
    guide.lan.plug_in(follower)
    until(guide.healthy, "all are healthy")
    for item in range(5):
        assert guide.get(follower, f"/while/{item}", quorum=True) == str(item)
    # Thanks to pre-vote, the term and the leader are unchanged.
    assert guide.leader_seen_by(follower) == leader
    assert term_seen_by(guide, leader) == term


def test_large_write_on_slow_link_does_not_cause_an_election(guide):
    require(not missing_tools("tc"), "tc (iproute2)")
    leader = guide.leader_seen_by(1)
    host = guide.lan.host(leader)
    term = term_seen_by(guide, leader)
    # Sending 4 MB to two followers takes 8 s, which must not delay heartbeats.
    shape = ("tbf", "rate", "8mbit", "burst", "64kb", "latency", "100ms")
    slowed = guide.lan.run(host, "tc", "qdisc", "add", "dev", "eth0", "root", *shape)
    assert slowed.returncode == 0, slowed
    file = guide.directory / "big"
    file.write_text("y" * (4 << 20))
    url = "http://127.0.0.1:2379/v2/keys/big"
    guide.lan.curl(host, url, "-XPUT", "--data-urlencode", f"value@{file}")
    for number in HOSTS:
        here = guide.lan.host(number)
        until(
            lambda: len(str(guide.get(number, "/big", where=here))) == 4 << 20,
            "the value is there",
        )
        assert guide.leader_seen_by(number) == leader
        assert term_seen_by(guide, number) == term
