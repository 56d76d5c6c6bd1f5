"""Browser tests for the web UI behind a path prefix, and through kvd's proxy mode."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from tests.browser.data import put
from tests.browser.prefix import PrefixProxy
from tests.integration.conftest import require
from tests.servers import (
    Implementation,
    cluster,
    kill_all,
    missing_tools,
    proxy_for,
    start_all,
)

CONFIG = "/service/orders/config"


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1, ui="edit")
    put(member, CONFIG, '{"workers": 4}')
    return member


@pytest.fixture
def behind(member):
    """Return a function that starts a reverse proxy with a path prefix."""
    made = []

    def behind(**options):
        made.append(PrefixProxy(member.port, "/teams/orders", **options))
        return made[-1].url

    yield behind
    for item in made:
        item.close()


def test_all_screens_work_under_a_path_prefix(visit, behind):
    page = visit(behind(), f"#/keys{CONFIG}").page
    expect(page.locator("main#keys")).to_contain_text('"workers": 4')
    expect(page.locator("#keys .aside")).to_contain_text(
        "/teams/orders/v2/keys/service"
    )
    for screen, word in (("Cluster", "The only member is healthy"), ("Events", CONFIG)):
        page.get_by_role("link", name=screen, exact=True).click()
        expect(page.locator(f"main#{screen.lower()}")).to_contain_text(word)


def test_root_url_redirects_to_the_ui_under_the_path_prefix(visit, behind):
    url = behind()
    page = visit(url).page
    page.goto(f"{url}/")
    assert page.url.startswith(f"{url}/ui/")


def test_editing_works_when_a_proxy_rewrites_the_host_header(visit, behind):
    """The browser marks the request as same-origin."""
    opened = visit(behind(host="upstream"), f"#/keys{CONFIG}")
    opened.may_write = True
    page = opened.page
    page.get_by_role("button", name="Read-only").click()
    page.get_by_role("button", name="Enable editing").click()
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value").fill('{"workers": 8}')
    page.get_by_role("button", name="Review").click()
    page.get_by_role("button", name="Save").click()
    expect(page.locator("main#keys")).to_contain_text('"workers": 8')


@pytest.mark.parametrize(
    "make", [Implementation.KVD, Implementation.ETCD], ids=["kvd", "etcd"]
)
def test_kvd_proxy_serves_the_web_ui_in_front_of_kvd_and_etcd_clusters(
    visit, tmp_path, make
):
    require(make is Implementation.KVD or not missing_tools("etcd"), "etcd 3.4")
    servers = cluster(make, tmp_path, 1)
    peer_url = f"http://127.0.0.1:{servers[0].location.peer_port}"
    proxy = proxy_for(Implementation.KVD, tmp_path / "proxy", [peer_url])
    try:
        start_all(servers)
        put(servers[0], CONFIG, '{"workers": 4}')
        proxy.start()
        proxy.wait_ready()
        opened = visit(proxy.url, f"#/keys{CONFIG}")
        if make is Implementation.ETCD:
            opened.expected.append("404")
        page = opened.page
        expect(page.locator("main#keys")).to_contain_text('"workers": 4')
        if make is Implementation.KVD:
            foot = page.locator("footer")
            expect(foot).to_contain_text("through a proxy at 127.0.0.1")
        put(servers[0], CONFIG, '{"workers": 5}')
        expect(page.locator("main#keys")).to_contain_text('"workers": 5')
        page.get_by_role("link", name="orders").first.click()
        expect(page.locator("main#keys")).to_contain_text("config")
    finally:
        kill_all([proxy, *servers])
