"""The web UI of a member whose network cable is pulled, in network namespaces."""

from __future__ import annotations

import ctypes
from contextlib import closing

import pytest
from playwright.sync_api import expect

from tests.browser.link import Link
from tests.integration.cluster.lan_cluster import Cluster
from tests.integration.conftest import require
from tests.support.lan import HOSTS, Lan
from tests.support.namespaces import namespaces_possible
from tests.support.polling import until

pytestmark = pytest.mark.netns


class LinkIntoHost(Link):
    """A link to the loopback client port of a member in a network namespace."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        super().__init__(2379)

    def _serve(self, client) -> None:
        # This moves only the connection's own thread.
        with open(f"/run/netns/{self._namespace}", "rb") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        super()._serve(client)


@pytest.fixture
def lan(tmp_path):
    require(namespaces_possible(), "root and network namespaces (iproute2)")
    lan = Lan()
    try:
        lan.up()
        cluster = Cluster(lan, tmp_path)
        for number in HOSTS:
            cluster.start(number)
        key = "http://127.0.0.1:2379/v2/keys/key"
        until(
            lambda: lan.curl(lan.host(1), key, "-XPUT", "-dvalue=kept")[0] // 100 == 2
        )
        yield lan
    finally:
        lan.down()


def test_isolated_member_reports_the_partition_and_still_shows_keys(visit, lan):
    with closing(LinkIntoHost(lan.host(1))) as link:
        opened = visit(link.url, "#/cluster")
        headline = opened.page.locator("h1")
        expect(headline).to_have_text("All 3 members are healthy.")
        lan.pull_cable(1)
        expect(headline).to_have_text("Quorum lost: 2 of 3 members are unreachable.")
        page = opened.go("#/keys/key")
        expect(page.locator("#keys .lines")).to_have_text("kept")
        expect(page.locator(".freshness")).to_contain_text("No leader")
        lan.plug_in(1)
        expect(page.locator(".health")).to_have_text("3 of 3 healthy")
        page.goto("about:blank")
