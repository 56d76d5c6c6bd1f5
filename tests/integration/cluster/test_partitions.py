"""Network partition tests, with three members at the addresses used in the guide."""

import time

import pytest

from tests.integration.cluster.lan_cluster import Cluster
from tests.integration.conftest import require
from tests.support.lan import HOSTS, Lan
from tests.support.namespaces import namespaces_possible
from tests.support.polling import until
from tests.support.servers import missing_tools

pytestmark = pytest.mark.netns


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


@pytest.mark.exhaustive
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
