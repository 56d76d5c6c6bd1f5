"""Tests peer URLs that change in the cluster's record or in the configuration."""

from __future__ import annotations

import pytest
from twisted.logger import capturedLogs, formatEvent

from kvd.server.options.load import load
from tests.server.cluster_helpers import Cluster

OTHER_URL = "http://10.9.9.9:2380"


@pytest.fixture
def cluster():
    with Cluster() as started:
        yield started


@pytest.fixture
def warnings():
    """A function that returns the logged lines that advise ``member update``."""
    with capturedLogs() as events:
        yield lambda: [
            line for line in map(formatEvent, events) if "kvctl member update" in line
        ]


def test_cluster_serves_if_all_peer_urls_are_announced_before_the_restarts(cluster):
    urls = {
        member: host.peer_url.replace(":2380", ":2390")
        for member, host in cluster.hosts.items()
    }
    for member, url in urls.items():
        cluster.update_peer_url(member, url)
    cluster.advance(10)
    cluster.write(1)
    for member, url in urls.items():
        cluster.reconfigure(member, listen_peer_urls=(url,))
        cluster.advance(5)
        cluster.write(1)
        cluster.assert_has_every_write(member)


def test_member_warns_once_after_an_update_that_differs_from_its_option(
    cluster, warnings
):
    member = cluster.follower()
    own_url = cluster.hosts[member].peer_url
    for url in (OTHER_URL, own_url):
        cluster.update_peer_url(member, url)
        cluster.advance(5)
    (line,) = warnings()
    assert f"lists this member at {OTHER_URL}" in line
    assert f"kvctl member update {member.member_id:x} {own_url}" in line


def test_member_warns_of_a_changed_peer_url_option_without_a_quorum(cluster, warnings):
    for member in cluster.members:
        member.kill()
    cluster.hosts[member].options["initial_advertise_peer_urls"] = (OTHER_URL,)
    member.start()
    cluster.advance(10)
    assert len(warnings()) == 1


@pytest.mark.parametrize(
    ("flags", "count"),
    [
        ([], 0),
        ([("listen-peer-urls", "http://0.0.0.0:2380")], 0),
        ([("initial-advertise-peer-urls", OTHER_URL)], 1),
        ([("initial-advertise-peer-urls", "http://localhost:2380")], 1),
    ],
)
def test_member_warns_only_of_a_peer_url_that_was_given(
    cluster, warnings, flags, count
):
    loaded = load(
        flags=flags,
        environ={},
        read_file=lambda _: b"",
        is_new=lambda _: False,
        default_host=lambda: "10.9.9.9",
    )
    urls = loaded.config.initial_advertise_peer_urls
    cluster.reconfigure(cluster.follower(), initial_advertise_peer_urls=urls)
    cluster.advance(10)
    assert len(warnings()) == count
