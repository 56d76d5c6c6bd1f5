"""Searches and filters find what exists, and Back returns to the same view."""

import re

import pytest
from playwright.sync_api import expect

from tests.browser.data import put, put_leased, put_v3

pytestmark = pytest.mark.exhaustive


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1)
    put_v3(member, {f"many/key-{number:03}": "1" for number in range(100)})
    put(member, "/elsewhere/needle", "1")
    return member


def test_search_finds_every_match_a_directory_and_the_other_api(visit, member):
    page = visit(member.url, "#/v3/").page
    search = page.get_by_role("combobox")
    search.fill("key-")
    expect(page.get_by_role("option", name="many/key-")).to_have_count(100)
    search.dispatch_event("keydown", {"key": "Enter", "isComposing": True})
    expect(search).to_have_value("key-")
    for text, fragment in (("many", "v3/many/"), ("needle", "keys/elsewhere/needle")):
        search.fill(text)
        search.press("Enter")
        expect(page).to_have_url(re.compile(f"#/{fragment}$"))


def test_missing_v3_key_links_to_the_v2_key_of_that_name(visit, member):
    page = visit(member.url, "#/v3//elsewhere/needle").page
    page.get_by_text("The v2 API has").get_by_role("link").click()
    expect(page).to_have_url(re.compile("#/keys/elsewhere/needle$"))


def test_back_restores_the_filter_and_the_scroll_position(visit, member):
    page = visit(member.url, "#/v3/many/").page
    page.get_by_label("by name").fill("key-0")
    page.wait_for_event("request", lambda request: "5000" in (request.post_data or ""))
    expect(page.get_by_role("link", name="key-000")).to_be_visible()
    page.locator("article").evaluate("(it) => it.scrollTo(0, 1500)")
    expect(page.get_by_role("link", name="key-060")).to_be_in_viewport()
    page.get_by_role("link", name="Cluster").click()
    expect(page.locator("main#cluster")).to_be_visible()
    page.go_back()
    expect(page.get_by_role("link", name="key-060")).to_be_in_viewport()
    expect(page.get_by_label("by name")).to_have_value("key-0")


def test_v2_events_stay_live_and_keep_the_expanded_row_after_back(visit, member):
    for name in "ab":
        put(member, f"/pair/{name}", f"of {name}")
    page = visit(member.url, "#/events?below=/pair").page
    page.get_by_role("gridcell", name="pair/a").click()
    page.get_by_role("link", name="Go to this key").click()
    for number in range(30):
        put(member, "/pair/later", str(number))
    page.go_back()
    put(member, "/pair/live", "1")
    expect(page.get_by_role("treegrid")).to_have_attribute("aria-rowcount", "34")
    expect(page.locator("#events ins")).to_have_text("of a")
    expect(page.locator("#events ins")).to_be_in_viewport()


def test_typed_v2_filter_matches_part_of_a_name(visit, member):
    put(member, "/elsewhere/other", "1")
    page = visit(member.url, "#/events?root=v2").page
    page.get_by_placeholder("Key or prefix").fill("/elsewhere/nee")
    expect(page).to_have_url(re.compile("nee"))
    expect(page.locator(".act + *")).to_have_text(["/elsewhere/needle"])


def test_path_filter_ignores_a_trailing_space_but_lets_one_be_typed(visit, member):
    put_v3(member, {"spaced/my key": "1", "spaced/myself": "1"})
    page = visit(member.url, "#/history").page
    field = page.get_by_placeholder("Key or prefix")
    field.fill("spaced/my ")
    expect(page).to_have_url(re.compile("spaced%2Fmy$"))
    expect(page.locator(".act + *")).to_contain_text("and 1 more")
    field.press("k")
    expect(page.locator(".act + *")).to_have_text(["spaced/my key"])


@pytest.mark.parametrize("lease", [0xABC, -0xABC])
def test_lease_is_found_by_its_padded_id_even_after_back(visit, member, lease):
    put_leased(member, "leased/wanted", lease)
    put_leased(member, "leased/other", lease + 1)
    page = visit(member.url, "#/leases").page
    page.get_by_role("searchbox").fill(f"{lease:016x}")
    page.get_by_role("link", name="leased/wanted").click()
    expect(page.locator("main#keys")).to_be_visible()
    page.go_back()
    expect(page.locator("#leases a")).to_have_text(["leased/wanted"])


@pytest.mark.parametrize("year", [1900, 2999])
def test_time_range_that_is_out_of_bounds_draws_without_errors(visit, member, year):
    page = visit(member.url, f"#/cluster?from={year}-01-01T00:00:00Z").page
    expect(page.locator(".plots")).to_be_visible()


def test_phone_shows_the_member_and_the_ttl(visit, member):
    put_leased(member, "phone", 0x123)
    page = visit(member.url, "#/v3/phone", viewport={"width": 390, "height": 740}).page
    expect(page.get_by_text(f"Connected to {member.name}")).to_be_in_viewport()
    expect(page.locator("article")).to_contain_text("its lease in 9 hours")
