"""A screen is as current as it says, and says why it falls back or retries."""

import re

import pytest
from playwright.sync_api import expect

from kvd.client.sync import Client
from tests.browser.data import put_leased
from tests.browser.visit import sign_in
from tests.support.guarded_site import enable_auth
from tests.support.servers import call_v3

pytestmark = pytest.mark.exhaustive

# How old a value may get under "Live".
LIVE_SECONDS = 5


@pytest.fixture(scope="module")
def member(make_members):
    return make_members(1)[0]


def test_renewed_lease_is_read_again_within_seconds(visit, member):
    call_v3(member, "lease/grant", ID=7, TTL=600)
    page = visit(member.url).page
    page.clock.install()
    # This response stands for five minutes without a renewal.
    page.route(
        "**/lease/timetolive",
        lambda route: route.fulfill(json={"TTL": "300", "grantedTTL": "600"}),
    )
    page.goto(f"{member.url}/ui/#/leases")
    page.reload()
    countdown = page.locator("[data-name='Expires in']")
    expect(countdown).to_contain_text("min")
    page.clock.pause_at(page.evaluate("Date.now()") / 1000 + 2)
    page.unroute("**/lease/timetolive")
    call_v3(member, "lease/keepalive", ID=7)
    for _ in range(LIVE_SECONDS):
        page.clock.run_for(1000)
        page.wait_for_timeout(100)
    expect(countdown).to_contain_text(re.compile("^(9|10) min"))
    call_v3(member, "lease/revoke", ID=7)


def test_cell_and_footer_say_why_a_ttl_is_unknown(visit, member):
    put_leased(member, "leased", 8)
    opened = visit(member.url, "#/leases")
    opened.expected.append("ERR_FAILED")
    page = opened.page
    page.route("**/lease/timetolive", lambda route: route.abort())
    expect(page.locator("[data-name='Expires in']")).to_have_text("no response")
    expect(page.locator(".freshness")).to_contain_text("Loading failed: no response")


@pytest.mark.parametrize("screen", ["leases", "cluster"])
def test_screen_that_guests_may_see_says_why_a_login_ended(visit, make_members, screen):
    (member,) = make_members(1)
    enable_auth(member)
    opened = visit(member.url, f"#/{screen}")
    opened.expected.append("40[013]")
    page = opened.page
    page.get_by_role("button", name="Sign in").click()
    held = []
    page.route("**/api/me", held.append, times=1)
    sign_in(page, "anna")
    expect(page.get_by_role("button", name="Signing in…")).to_be_visible()
    held[0].continue_()
    expect(page.get_by_role("button", name="anna")).to_be_visible()
    with Client([member.url], auth=("root", "secret")) as root:
        root.call("auth/user/changepw", {"name": "anna", "password": "new"})
    expect(page.locator("header").get_by_role("button", name="Sign in")).to_be_visible()
    expect(page.get_by_role("alert")).to_contain_text("password was changed")
    assert not opened.accessibility()
    page.get_by_role("button", name="Continue as a guest").click()
    expect(page.locator(f"main#{screen}")).to_be_visible()
