"""Browser tests for the Events screen, with live and recorded changes."""

from __future__ import annotations

import re
from http.client import HTTPConnection

import pytest
from playwright.sync_api import Page, expect

from tests.browser.data import delete, put, put_v3
from tests.servers import HOST

MEMORY_BYTES = 1 << 16  # the smallest allowed value
UNSEEN = 130  # enough to overflow the history, which evicts every 64 changes
SET_TAB_HIDDEN = """(hidden) => {
    Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
}"""


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1)
    return member


def rows(page: Page):
    """Locate the event rows, newest first, without their detail panels."""
    return page.locator("#events [role=rowgroup] [role=row][aria-expanded]")


def test_event_shows_old_and_new_values_and_expands_to_a_diff(visit, member):
    put(member, "/shop/config", '{"workers": 4, "log": "info"}')
    opened = visit(member.url, "#/events?below=/shop")
    page = opened.page
    expect(rows(page)).to_have_count(1)
    put(member, "/shop/config", '{"workers": 8, "log": "info"}', ttl=500)
    newest = rows(page).first
    expect(newest).to_contain_text('"workers": 4→"workers": 8')
    expect(newest).to_contain_text("8 min")
    newest.click()
    expect(page.locator("#events del")).to_have_text('"workers": 4,')
    expect(page.locator("#events ins")).to_have_text('"workers": 8,')
    assert not opened.accessibility()
    page.get_by_role("link", name="Go to this key").click()
    expect(page).to_have_url(re.compile("#/keys/shop/config$"))


def test_event_permalink_reopens_the_event(visit, member):
    for value in ("one", "two", "three"):
        put(member, "/linked", value)
    page = visit(member.url, "#/events?below=/linked").page
    rows(page).nth(1).click()
    expect(page).to_have_url(re.compile("at="))
    again = visit(member.url, page.url.partition("/ui/")[2]).page
    expect(again.locator("#events ins")).to_have_text("two")


def test_events_are_filtered_by_path_and_kind(visit, member):
    put(member, "/narrow/a", "1")
    put(member, "/narrow/b/c", "2")
    delete(member, "/narrow/a")
    page = visit(member.url, "#/events?root=v2").page
    page.get_by_label("Key or prefix").fill("/narrow")
    expect(rows(page)).to_have_count(3)
    page.get_by_label("Created").uncheck()
    expect(rows(page)).to_have_count(1)
    expect(rows(page)).to_contain_text("delete")
    page.get_by_label("Created").check()
    page.get_by_label("Key or prefix").fill("/narrow/b")
    expect(rows(page)).to_have_count(1)
    expect(rows(page)).to_contain_text("/narrow/b/c")


def test_pause_freezes_the_event_log_without_losing_events(visit, member):
    put(member, "/paused", "before")
    page = visit(member.url, "#/events?below=/paused").page
    expect(rows(page)).to_have_count(1)
    page.keyboard.press("p")
    put(member, "/paused", "meanwhile")
    go_on = page.get_by_role("button", name="Resume, 1 new")
    expect(go_on).to_be_visible()
    expect(rows(page)).to_have_count(1)
    go_on.click()
    expect(rows(page)).to_have_count(2)
    expect(rows(page).first).to_contain_text("meanwhile")


def test_event_log_supports_keyboard_navigation(visit, member):
    for value in ("one", "two", "three"):
        put(member, "/typed", value)
    page = visit(member.url, "#/events?below=/typed").page
    expect(rows(page)).to_have_count(3)
    for key in ("j", "ArrowDown", "ArrowRight"):
        page.keyboard.press(key)
    expect(page.locator("#events ins")).to_have_text("two")
    page.keyboard.press("ArrowLeft")
    expect(page.locator("#events ins")).to_have_count(0)


def test_similar_events_fold_into_one_expandable_row(visit, member):
    put_v3(member, {f"jobs/{number:02}": "waiting" for number in range(40)})
    page = visit(member.url, "#/events?root=v3&below=jobs/").page
    expect(rows(page)).to_have_count(1)
    expect(rows(page)).to_contain_text("40 created")
    rows(page).click()
    expect(page.locator("#events")).to_contain_text("jobs/39")


def test_event_log_says_when_changes_were_missed_while_the_tab_was_hidden(
    visit, make_members
):
    """The change history overflows while the tab is hidden."""
    (forgetful,) = make_members(1, **{"ui-changes-bytes-max": MEMORY_BYTES})
    put(forgetful, "/seen", "1")
    page = visit(forgetful.url, "#/events?root=v2").page
    expect(page.locator("#events")).to_be_visible()
    expect(page.locator(".foot")).to_contain_text("Live")
    put(forgetful, "/seen", "2")
    expect(rows(page).first).to_contain_text("/seen")
    with page.expect_event("requestfailed", lambda one: "api/stream" in one.url):
        page.evaluate(SET_TAB_HIDDEN, True)
    for number in range(UNSEEN):
        put(forgetful, "/unseen", f"{number}" * 2000)
    page.evaluate(SET_TAB_HIDDEN, False)
    expect(page.locator("#events")).to_contain_text("changes were missed here")


def test_browser_tab_falls_back_to_polling_when_too_many_event_streams_are_open(
    visit, make_members
):
    (busy,) = make_members(1, **{"ui-streams-max": 1})
    # Use a plain connection, because a new tab briefly releases its stream to
    # reconnect.
    other = HTTPConnection(HOST, busy.port)
    other.request("GET", "/ui/api/stream")
    assert other.getresponse().status == 200
    opened = visit(busy.url, "#/events?root=v2")
    opened.expected.append("429")
    expect(opened.page.locator(".foot")).to_contain_text("Polling every 5 s")
    put(busy, "/news", "1")
    expect(opened.page.locator("#events")).to_contain_text("/news")
    other.close()
