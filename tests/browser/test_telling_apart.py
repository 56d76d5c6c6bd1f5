"""Whatever exists can be found and told apart, and Events shows what is new."""

import re

import pytest
from playwright.sync_api import expect

from tests.browser.data import put, put_v3
from tests.browser.visit import wait_until_watching

pytestmark = pytest.mark.exhaustive

POD = "payments-api-deployment-7d9f8b6c5d-"
# Whether the characters at these offsets of a name lie inside the box that clips it.
IS_READABLE = """(name, [start, end]) => {
    const range = new Range();
    range.setStart(name.firstChild, start);
    range.setEnd(name.firstChild, end);
    const text = range.getBoundingClientRect();
    const cell = name.closest("[role=cell], li > span");
    const box = cell.getBoundingClientRect();
    return text.left >= box.left - 1 && text.right <= box.right + 1;
}"""


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1, **{"max-txn-ops": 2000})
    return member


def test_long_names_show_the_part_in_which_they_differ(visit, member):
    put_v3(member, {f"pods/{POD}{end}": "1" for end in ("x2k4p", "b7qqz")})
    put_v3(member, {f"start/{part}{POD * 3}": "1" for part in ("first", "other")})
    put_v3(member, {f"end/{POD * 3}{part}": "1" for part in ("first", "other")})
    opened = visit(member.url)
    for directory, span, places in (
        ("pods", [0, 40], [".entries"]),
        ("start", [0, 5], [".entries", ".tree"]),
        ("end", [105, 110], [".entries", ".tree"]),
    ):
        page = opened.go(f"#/v3/{directory}/")
        page.get_by_role("treeitem", name=directory).locator(".twist").click()
        for place in places:
            names = page.locator(f"{place} bdi", has_text=POD)
            expect(names).to_have_count(2)
            assert all(name.evaluate(IS_READABLE, span) for name in names.all())


def test_search_lists_and_counts_the_matches_of_both_apis(visit, member):
    put_v3(member, {"both/of-v3": "1"})
    put(member, "/both/of-v2", "1")
    page = visit(member.url, "#/v3/").page
    page.get_by_role("combobox").fill("th/of-")
    expect(page.get_by_role("option")).to_contain_text(["of-v3", "of-v2", "Open"])
    expect(page.locator(".hits")).to_contain_text("2 matches")
    page.get_by_role("combobox").fill("/both/of-v2")
    expect(page.locator(".hits")).to_contain_text("1 match in")


def test_search_and_filter_ignore_accents_and_pasted_spaces(visit, member):
    put_v3(member, {"a/menu/café": "1", "menu/café": "2", "menu/the\u0301": "3"})
    page = visit(member.url, "#/v3/menu/").page
    names = page.locator(".entries a")
    for typed, name in (("cafe\u0301", "café"), ("THÉ ", "the"), ("cafe", "café")):
        page.get_by_label("by name").fill(typed)
        expect(names).to_have_text([re.compile(name)])
    page.get_by_label("by name").fill("absent")
    expect(page.locator("article")).to_contain_text("only the direct children")
    page.get_by_role("combobox").fill("menu/cafe\u0301 ")
    page.keyboard.press("Enter")
    expect(page).to_have_url(re.compile("#/v3/menu/caf%C3%A9$"))


def test_tree_scrolls_to_a_key_far_down_its_directory(visit, member):
    for first in range(0, 6000, 2000):
        put_v3(member, {f"far/k{first + it:04}": "" for it in range(2000)})
    page = visit(member.url, "#/v3/far/k2750").page
    expect(page.get_by_role("treeitem", name="k2750")).to_be_in_viewport()
    page.goto(f"{member.url}/ui/#/v3/far/k5900")
    expect(page.get_by_role("treeitem", name="k5900")).to_be_in_viewport()
    expect(page.get_by_role("tree")).to_contain_text("Earlier names are left out")


def test_filter_survives_several_steps_back(visit, member):
    put_v3(member, {"back/apple": "1", "back/pear": "1"})
    page = visit(member.url, "#/v3/back/").page
    names = page.locator(".entries a")
    page.get_by_label("by name").fill("app")
    expect(names).to_have_text(["apple"])
    names.click()
    page.get_by_role("link", name="Cluster").click()
    expect(page.locator("main#cluster")).to_be_visible()
    for heading in ("apple", re.compile("back/$")):
        page.go_back()
        expect(page.locator("article h1")).to_contain_text(heading)
        expect(page.get_by_label("by name")).to_have_value("app")
    expect(names).to_have_text(["apple"])


def test_resume_after_back_shows_new_events_on_top(visit, member):
    for number in range(60):
        put(member, f"/live/{number:02}", "1")
    page = visit(member.url, "#/events?below=/live").page
    expect(page.get_by_role("treegrid")).to_have_attribute("aria-rowcount", "61")
    linked = page.get_by_role("gridcell", name="/live/57", exact=True)
    linked.click()
    page.get_by_role("link", name="Go to this key").click()
    page.go_back()
    expect(page.get_by_role("link", name="Go to this key")).to_be_visible()
    linked.click()
    page.get_by_role("button", name="Resume").click()
    expect(page.get_by_role("button", name="Pause")).to_be_visible()
    for number in range(40):
        put(member, f"/live/new-{number:02}", "1")
    expect(page.get_by_role("gridcell", name="live/new-39")).to_be_in_viewport()


def test_list_that_holds_back_events_is_not_called_live(visit, member):
    put(member, "/held/old", "1")
    page = visit(member.url, "#/events?below=/held").page
    page.get_by_role("gridcell", name="held/old").click()
    page.reload()
    expect(page.get_by_role("link", name="Go to this key")).to_be_visible()
    put(member, "/held/new", "1")
    resume = page.get_by_role("button", name="Resume, 1 new")
    expect(resume).to_be_visible()
    page.evaluate("const { now } = Date; Date.now = () => now() + 6000")
    expect(page.locator(".freshness")).to_contain_text("old")
    resume.click()
    expect(page.locator(".freshness")).to_contain_text("Live")


def test_last_event_type_can_be_cleared(visit, member):
    page = visit(member.url, "#/events?root=v3&below=kinds/&kinds=created").page
    page.get_by_label("Created").click()
    expect(page.locator("#events")).to_contain_text("No event type is selected")
    expect(page.get_by_role("checkbox", checked=True)).to_have_count(0)
    page.get_by_label("Created").click()
    wait_until_watching(page)
    put_v3(member, {"kinds/key": "1"})
    expect(page.get_by_role("gridcell", name="kinds/key")).to_be_visible()


@pytest.mark.parametrize("width", [360, 1280])
def test_one_long_name_leaves_space_for_the_values(visit, member, width):
    put_v3(member, {f"squeezed/{'n' * 200}": "1", "squeezed/short": "a value"})
    viewport = {"width": width, "height": 740}
    page = visit(member.url, "#/v3/squeezed/", viewport=viewport).page
    value = page.get_by_role("cell", name="a value")
    assert value.evaluate("cell => cell.scrollWidth <= cell.clientWidth")
