"""Browser tests for long lists and histories, and for responses that arrive late."""

import pytest
from playwright.sync_api import expect

from tests.browser.data import put_leased, put_v3, set_key
from tests.browser.visit import keys_link, wait_for_status_polls

pytestmark = pytest.mark.exhaustive

# Reading a history then takes longer than any one request may be silent.
ROUND_TRIP_SECONDS = 0.45
VERSIONS = 52
LEASES = 60


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1)
    for lease in range(1, LEASES + 1):
        put_leased(member, f"locks/{lease:03}/{lease:x}", lease)
    for tens in range(21):
        put_v3(member, {f"big/k{tens:02}{ones}": "value" for ones in range(10)})
    for version in range(1, VERSIONS + 1):
        for api in ("v2", "v3"):
            set_key(member, api, "/busy", f"version {version}")
    return member


def test_every_screen_finishes_loading_over_a_slow_link(link, visit):
    idle_pages = [visit(link.url, "#/clients").page for _ in range(4)]
    link.delay_seconds = ROUND_TRIP_SECONDS

    def open_page(fragment):
        page = idle_pages.pop()
        page.goto(f"{link.url}/ui/{fragment}")
        return page

    # The pages mostly wait, so they load side by side.
    keys = [open_page(keys_link(api, "/busy")) for api in ("v2", "v3")]
    events = open_page("#/events?root=v2")
    leases = open_page("#/leases")

    page = visit(link.url, "#/v3/big/").page
    for row in ("k000value", "k200value", "k209value"):
        expect(page.locator(".entries")).to_contain_text(row)
        page.locator(".node").evaluate("node => node.scrollTo(0, 1e9)")
    page.get_by_role("link", name="Cluster").click()
    expect(page.get_by_role("region", name="Members")).to_contain_text("leader")
    page.get_by_role("link", name="Clients").click()
    expect(page.locator("#clients")).to_contain_text("address 127.")

    for page in keys:
        expect(page.locator(".node")).to_contain_text("The last 50 changes")
        expect(page.locator(".changes ins").first).to_have_text(f"version {VERSIONS}")
    expect(events.locator(".log")).to_have_attribute("aria-rowcount", f"{VERSIONS + 1}")
    events.get_by_role("link", name="History").click()
    expect(events.locator("summary .act").first).to_have_text("put")
    expect(leases.locator("td", has_text="9 hours")).to_have_count(2 * LEASES)
    expect(leases.locator("td", has_text="leased")).to_have_count(LEASES)


@pytest.mark.parametrize("fragment", ["#/leases", "#/v3/locks/001/1"])
def test_rows_appear_before_their_ttls_which_may_take_long(visit, member, fragment):
    opened = visit(member.url, "#/clients")
    opened.page.route("**/lease/timetolive", lambda _: None)
    shown = opened.go(fragment).locator("main")
    expect(shown).to_contain_text("leased")
    wait_for_status_polls(opened.page)
    expect(shown).not_to_contain_text("9 hours")
    expect(shown.get_by_title("Loading").last).to_be_visible()
    opened.page.unroute("**/lease/timetolive")  # releases the requests
    expect(shown).to_contain_text("9 hours")


def test_request_that_stays_silent_fails_and_is_repeated(visit, member):
    opened = visit(member.url, "#/cluster")
    page = opened.page
    page.clock.install()
    page.route("**/api/clients", lambda _: None)
    with page.expect_request("**/api/clients"):
        opened.go("#/clients")
    page.clock.fast_forward("00:21")
    expect(page.get_by_role("alert")).to_contain_text("not responding")
    page.unroute("**/api/clients")
    expect(page.locator("#clients")).to_contain_text("address 127.")
