"""The web UI of a member whose network cable is pulled, in network namespaces."""

import ctypes
import json
import re
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta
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
        expect(opened.page.locator(".health")).to_have_text("No leader")
        expect(opened.page.locator(".plots")).to_contain_text("reachable members")
        others = opened.page.locator(".no-leader a")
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
        expect(others.first).to_have_attribute(
            "href", "http://10.10.0.2:2379/ui/#/keys/key"
        )
        lan.plug_in(1)
        expect(page.locator(".health")).to_have_text("3 of 3 healthy")
        page.get_by_role("link", name="Cluster").click()
        events = page.locator(".cluster-events")
        expect(events).to_contain_text("etcd-1 became unreachable.")
        expect(events).to_contain_text("etcd-1 is reachable again")
        page.goto("about:blank")


def test_restart_after_a_partition_adds_no_outage_to_the_past(visit, lan, tmp_path):
    """The member that was cut off remembers both others as unreachable."""

    def timeline_of(number):
        url = "http://127.0.0.1:2379/ui/api/cluster"
        status, body = lan.curl(lan.host(number), url)
        return body if status == 200 else ""

    until(lambda: timeline_of(2).count('"follower","term"') >= 2)
    lan.pull_cable(2)
    until(lambda: "etcd-2 became unreachable" in timeline_of(1))
    until(lambda: "etcd-2 cannot reach etcd-1 and etcd-3" in timeline_of(2))
    lan.plug_in(2)
    until(lambda: "etcd-2 is reachable again" in timeline_of(2))
    healed_at = json.loads(timeline_of(1))["now"]
    until(lambda: json.loads(timeline_of(1))["now"] > healed_at + 2000)
    lan.stop(3)
    Cluster(lan, tmp_path).start(3)
    until(lambda: write_through(lan, 3))
    for number in HOSTS:
        with closing(LinkIntoHost(lan.host(number))) as link:
            end = datetime.fromtimestamp(healed_at // 1000 + 1, UTC)
            since = end - timedelta(minutes=5)
            query = f"from={since:%FT%TZ}&to={end:%FT%TZ}"
            page = visit(link.url, f"#/cluster?{query}").page
            events = page.locator(".cluster-events li span")
            expect(events.filter(has_text="reach")).to_have_text(
                [re.compile("^etcd-2 is reachable"), re.compile("^etcd-2 became unr")]
            )
            outages = page.locator(".plot").filter(has=page.locator("i.gone"))
            expect(outages.locator("b")).to_have_text(["etcd-2"])
            page.goto("about:blank")
