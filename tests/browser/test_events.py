"""Browser tests for the Events screen, with live and recorded changes."""

import re

import pytest
from playwright.sync_api import Page, expect

from tests.browser.data import compact, delete, put, put_v3, revision_of, write
from tests.browser.visit import SET_TAB_HIDDEN, wait_until_watching
from tests.support.ttls import LONG_TTL


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1)
    return member


def rows(page: Page):
    """Locate the event rows, newest first, without their detail panels."""
    return page.locator("#events [role=rowgroup] [role=row][aria-expanded]")


def expect_events(page: Page, *events: str) -> None:
    """
    Wait until the list holds exactly these events, given as ``"action key"``.

    The list is refilled one event at a time whenever a filter changes. A check of its
    length alone can therefore pass on the old list or on a partial one.
    """
    cells = rows(page).locator(".act, .act + *")
    expect(cells).to_have_text([word for event in events for word in event.split()])


def test_event_shows_old_and_new_values_and_expands_to_a_diff(visit, member):
    put(member, "/shop/config", '{"workers": 4, "log": "info"}')
    opened = visit(member.url, "#/events?below=/shop")
    page = opened.page
    expect(rows(page)).to_have_count(1)
    put(member, "/shop/config", '{"workers": 8, "log": "info"}', ttl=LONG_TTL)
    newest = rows(page).first
    expect(newest).to_contain_text('"workers": 4→"workers": 8')
    expect(newest).to_contain_text("9 hours")
    newest.click()
    expect(page.locator("#events del")).to_have_text('"workers": 4,')
    expect(page.locator("#events ins")).to_have_text('"workers": 8,')
    assert not opened.accessibility()
    page.get_by_role("link", name="Go to this key").click()
    expect(page).to_have_url(re.compile("#/keys/shop/config$"))


@pytest.mark.exhaustive
def test_event_permalink_reopens_the_event(visit, member):
    for value in ("one", "two", "three"):
        put(member, "/linked", value)
    page = visit(member.url, "#/events?below=/linked").page
    expect(rows(page)).to_have_count(3)  # The v2 history arrives one event at a time.
    rows(page).nth(1).click()
    expect(page).to_have_url(re.compile("at="))
    again = visit(member.url, page.url.partition("/ui/")[2]).page
    expect(again.locator("#events ins")).to_have_text("two")


def test_events_are_filtered_by_path_and_kind(visit, member):
    put(member, "/wide", "0")
    put(member, "/narrow/a", "1")
    put(member, "/narrow/b/c", "2")
    delete(member, "/narrow/a")
    page = visit(member.url, "#/events?root=v2").page
    page.get_by_label("Key or prefix").fill("/narrow")
    expect_events(page, "delete /narrow/a", "set /narrow/b/c", "set /narrow/a")
    page.get_by_label("Created").uncheck()
    expect_events(page, "delete /narrow/a")
    page.get_by_label("Created").check()
    page.get_by_label("Key or prefix").fill("/narrow/b")
    expect_events(page, "set /narrow/b/c")


@pytest.fixture
def typing(visit, member) -> Page:
    """A page whose clock has stopped before a typed filter could take effect."""
    put(member, "/typing", "1")
    put_v3(member, {"typing": "1"})
    opened = visit(member.url)
    opened.page.clock.install(time=0)
    page = opened.go("#/events?root=v2")
    expect(rows(page).first).to_be_visible()
    page.clock.pause_at(3600)
    page.get_by_label("Key or prefix").fill("/typing")
    return page


@pytest.mark.exhaustive
def test_typed_filter_keeps_an_event_type_that_was_cleared_meanwhile(typing):
    typing.get_by_label("Created").uncheck()
    expect(typing).to_have_url(re.compile("kinds="))
    typing.clock.run_for(1000)
    expect(typing).to_have_url(re.compile("below=%2Ftyping&kinds="))


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["Cluster", "v3"])
def test_typed_filter_does_not_undo_a_link_that_was_followed_meanwhile(typing, name):
    link = typing.get_by_role("link", name=name, exact=True)
    link.click()
    expect(link).to_have_attribute("aria-current", re.compile("true|page"))
    followed = typing.evaluate("location.hash")
    typing.clock.run_for(1000)
    assert typing.evaluate("location.hash") == followed


@pytest.mark.exhaustive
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


@pytest.mark.exhaustive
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


@pytest.mark.exhaustive
def test_earlier_v2_events_are_loaded_on_request(visit, member):
    put(member, "/jobs/early", "waiting")
    for _ in range(200):
        put(member, "/noise", "")
    put(member, "/jobs/late", "waiting")
    page = visit(member.url, "#/events?below=/jobs").page
    expect(rows(page)).to_contain_text(["/jobs/late"])
    expect(rows(page)).to_have_count(1)
    page.get_by_role("button", name="Load earlier").click()
    expect(rows(page)).to_contain_text(["/jobs/late", "/jobs/early"])


@pytest.mark.exhaustive
@pytest.mark.parametrize("root", ["v2", "v3"])
def test_hidden_tab_catches_up_and_says_if_history_was_discarded(
    visit, make_members, root
):
    (forgetful,) = make_members(1, **{"event-history": 3})

    def set_key(name):
        if root == "v2":
            put(forgetful, name, "1")
        else:
            put_v3(forgetful, {name: "1"})

    def hide():
        with page.expect_event("requestfailed", lambda one: root in one.url):
            page.evaluate(SET_TAB_HIDDEN, True)

    opened = visit(forgetful.url, f"#/events?root={root}")
    opened.expected.append("400")
    page = opened.page
    wait_until_watching(page)
    set_key("/first")
    expect(rows(page)).to_have_count(1)
    hide()
    set_key("/second")
    page.evaluate(SET_TAB_HIDDEN, False)
    expect(rows(page)).to_contain_text(["/second", "/first"])
    expect(page.locator("#events")).not_to_contain_text("missed")
    hide()
    for number in range(5):
        set_key(f"/unseen-{number}")
    if root == "v3":
        write(forgetful, "POST", "/v3/kv/compaction", '{"revision": 6}')
    page.evaluate(SET_TAB_HIDDEN, False)
    expect(page.locator("#events")).to_contain_text("may have been missed here")
    expect(rows(page).first).to_contain_text("/unseen-4")


def test_event_at_a_compacted_revision_is_not_shown_as_a_creation(visit, member):
    put_v3(member, {"lost": "old"})
    page = visit(member.url, "#/events?root=v3&below=lost").page
    wait_until_watching(page)
    with page.expect_event("requestfailed", lambda one: "watch" in one.url):
        page.evaluate(SET_TAB_HIDDEN, True)
    put_v3(member, {"lost": "new"})
    compact(member, revision_of(member))
    page.evaluate(SET_TAB_HIDDEN, False)
    rows(page).click()
    expect(page.locator(".more")).to_contain_text("before this change was compacted")
