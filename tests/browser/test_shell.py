"""Browser tests for navigation, shortcuts, accessibility and narrow screens."""

from itertools import cycle, product

import pytest
from playwright.sync_api import expect

from tests.browser.data import put, put_v3
from tests.support.sizes import IS_SMALL
from tests.support.ttls import LONG_TTL

SCREENS = {
    "k": "keys",
    "h": "history",
    "c": "cluster",
    "l": "leases",
    "t": "clients",
    "e": "events",
}
# Maps each link to text that appears once its screen has loaded.
LINKS = {
    "#/keys/web/title": "Our orders",
    "#/keys/web": "title",
    "#/v3/web/": "title",
    "#/history?open=2": "Orders",
    "#/cluster": "m1",
    "#/events?root=v2": "Our orders",
    "#/leases": "Locks, semaphores and elections",
    "#/clients": "Heaviest clients",
}
SCHEMES = ("light", "dark")
LINKS_WITH_SCHEMES = list(
    zip(LINKS, cycle(SCHEMES)) if IS_SMALL else product(LINKS, SCHEMES)
)


@pytest.fixture(scope="module")
def members(make_members):
    members = make_members(3, **{"ui-title": "orders, production"})
    put(members[0], "/web/title", '{"en": "Orders", "de": null}')
    put(members[0], "/web/title", '{"en": "Our orders", "de": null}', ttl=LONG_TTL)
    put_v3(members[0], {"web/title": "Orders"})
    return members


@pytest.mark.exhaustive
def test_root_url_redirects_the_browser_to_the_web_ui(visit, members):
    page = visit(members[0].url).page
    page.goto(f"{members[0].url}/")
    assert page.url.startswith(f"{members[0].url}/ui/")
    expect(page).to_have_title("Keys · orders, production · kvd")


@pytest.mark.parametrize(("link", "scheme"), LINKS_WITH_SCHEMES)
def test_screens_have_no_axe_accessibility_violations(visit, members, link, scheme):
    opened = visit(members[0].url, link, color_scheme=scheme)
    expect(opened.page.locator("main")).to_contain_text(LINKS[link])
    expect(opened.page.locator(".health")).to_be_visible()
    assert not opened.accessibility()


@pytest.mark.parametrize("link", LINKS)
def test_screens_need_no_horizontal_scrolling_on_a_phone(visit, members, link):
    page = visit(members[0].url, link, viewport={"width": 360, "height": 740}).page
    expect(page.locator("main")).to_contain_text(LINKS[link])
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    for tab in page.get_by_role("navigation", name="Screens").get_by_role("link").all():
        expect(tab).to_be_in_viewport(ratio=0.99)


def test_read_only_ui_has_no_edit_buttons(visit, members):
    page = visit(members[0].url, "#/keys/web/title").page
    expect(page.locator("#keys .lines")).to_contain_text("Our orders")
    expect(page.get_by_text("Read-only")).to_be_visible()
    expect(page.get_by_title("--ui edit")).to_have_text("Read-only")
    for name in ("Read-only", "Edit", "Delete", "New key"):
        expect(page.get_by_role("button", name=name)).to_have_count(0)


@pytest.mark.exhaustive
def test_keyboard_shortcuts_switch_screens_and_can_be_disabled(visit, members):
    opened = visit(members[0].url)
    page = opened.page
    expect(page.locator("main#keys")).to_be_visible()
    for key, screen in SCREENS.items():
        page.keyboard.press("g")
        page.keyboard.press(key)
        expect(page.locator(f"main#{screen}")).to_be_visible()
    page.keyboard.press("/")
    expect(page.locator(".find input")).to_be_focused()
    page.keyboard.type("gk?")
    expect(page.locator("main#events")).to_be_visible()
    page.locator("main").click()
    page.keyboard.press("?")
    assert not opened.accessibility()
    page.get_by_label("Enable keyboard shortcuts").uncheck()
    page.keyboard.press("Escape")
    page.keyboard.press("g")
    page.keyboard.press("k")
    expect(page.locator("main#events")).to_be_visible()


@pytest.mark.exhaustive
def test_each_healthy_member_has_a_filled_dot(visit, members):
    page = visit(members[0].url).page
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")
    for number in range(3):
        dot = page.locator(".dots i").nth(number)
        expect(dot).not_to_have_css("background-color", "rgba(0, 0, 0, 0)")


@pytest.mark.exhaustive
def test_v3_screens_suggest_kvctl_commands(visit, members):
    opened = visit(members[0].url, "#/v3/web/title")
    expect(opened.page.locator("main")).to_contain_text("--api 3 get web/title")
    expect(opened.go("#/events?root=v3").locator("main")).to_contain_text(
        f"kvctl --endpoints {members[0].url}/ --api 3 watch"
    )
