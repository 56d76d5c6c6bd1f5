"""The web UI of a member whose network cable is pulled, in network namespaces."""

import ctypes
import json
import re
import sys
from contextlib import closing
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.browser.link import Link
from tests.integration.cluster.lan_cluster import Cluster
from tests.integration.conftest import require
from tests.support.lan import HOSTS, Lan
from tests.support.namespaces import namespaces_possible
from tests.support.polling import until

pytestmark = pytest.mark.netns

KVCTL = str(Path(sys.executable).with_name("kvctl"))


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


def write_through(lan: Lan, number: int) -> bool:
    """Return whether a member accepts a write from its own host."""
    key = "http://127.0.0.1:2379/v2/keys/key"
    return lan.curl(lan.host(number), key, "-XPUT", "-dvalue=kept")[0] // 100 == 2


@pytest.fixture
def lan(tmp_path):
    require(namespaces_possible(), "root and network namespaces (iproute2)")
    lan = Lan()
    try:
        lan.up()
        cluster = Cluster(lan, tmp_path)
        for number in HOSTS:
            cluster.start(number)
        until(lambda: write_through(lan, 1))
        yield lan
    finally:
        lan.down()


def test_isolated_member_reports_the_partition_and_still_shows_keys(visit, lan):
    with closing(LinkIntoHost(lan.host(1))) as link:
        opened = visit(link.url, "#/cluster")
        headline = opened.page.locator("h1")
        expect(headline).to_have_text("All 3 members are healthy.")
        lan.pull_cable(1)
        expect(headline).to_have_text(
            "etcd-1 cannot reach etcd-2 and etcd-3, so it has no quorum."
        )
        until(lambda: write_through(lan, 2))
        expect(opened.page.locator(".health")).to_have_text("1 of 3 reachable")
        expect(opened.page.locator(".plots")).to_contain_text("reachable members")
        others = opened.page.locator(".headline .other-members a")
        expect(others).to_have_text(["etcd-2", "etcd-3"])
        expect(others.first).to_have_attribute(
            "href", "http://10.10.0.2:2379/ui/#/cluster"
        )
        advice = opened.page.locator(".advice li").first
        expect(advice).to_contain_text(re.compile("Check the network.*force-new"))
        check = lan.run(lan.host(1), KVCTL, "-o", "json", "check", seconds=60)
        (found,) = (it for it in json.loads(check.stdout) if it["check"] == "quorum")
        expect(advice).to_contain_text(found["advice"], ignore_case=True)
        page = opened.go("#/keys/key")
        expect(page.locator("#keys .lines")).to_have_text("kept")
        expect(page.locator(".freshness")).to_contain_text("No leader")
        lan.plug_in(1)
        expect(page.locator(".health")).to_have_text("3 of 3 healthy")
        page.get_by_role("link", name="Cluster").click()
        events = page.locator(".cluster-events")
        expect(events).to_contain_text("etcd-1 became unreachable.")
        expect(events).to_contain_text("etcd-1 is reachable again")
        page.goto("about:blank")
