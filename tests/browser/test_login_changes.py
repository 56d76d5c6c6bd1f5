"""What an open tab keeps and forgets when its login changes outside the page."""

import pytest
from playwright.sync_api import expect

from tests.browser.data import put_v3
from tests.browser.visit import allow_changes, sign_in, wait_for_status_polls
from tests.support.guarded_site import enable_auth, guarded_site

KEY = "#/v3/anna/key"
STATUS = "**/api/status"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with guarded_site(tmp_path_factory.mktemp("site"), ui="edit") as site:
        put_v3(site, {"anna/key": "private"})
        enable_auth(site)
        yield site


def log_in(page, site, user):
    """Change the site's login, as another tab would. An empty name logs out."""
    assert page.request.get(site.mount(f"login?user={user}")).ok


def start_draft(page):
    allow_changes(page)
    page.get_by_role("button", name="Edit", exact=True).click()
    page.get_by_label("Value").fill("draft")
    expect(page.get_by_role("tree")).to_contain_text("private")


def open_annas_draft(visit, site):
    opened = visit(site.mount("session"))
    opened.expected.append("40[0134]|502")
    log_in(opened.page, site, "anna")
    start_draft(opened.go(KEY))
    return opened.page


@pytest.fixture
def page(visit, site):
    return open_annas_draft(visit, site)


def expect_no_data(page):
    expect(page.locator("body")).not_to_contain_text("private")
    expect(page.get_by_role("banner")).not_to_contain_text("anna")
    expect(page.locator("textarea")).to_have_count(0)


def test_another_site_user_discards_the_data_and_the_draft(page, site):
    log_in(page, site, "stranger")
    expect(page.get_by_label("User name")).to_be_visible()
    expect_no_data(page)
    log_in(page, site, "anna")
    expect(page.locator("#keys .lines")).to_have_text("private")


def test_next_site_user_does_not_inherit_an_entered_password(page, site):
    log_in(page, site, "stranger")
    page.get_by_label("User name").fill("root")
    page.get_by_label("Password").fill("secret")
    page.keyboard.press("Enter")
    wait_for_status_polls(page, 2)
    log_in(page, site, "anna")
    expect(page.get_by_role("banner")).to_contain_text("anna")
    assert "authorization" not in page.wait_for_event("request").headers


def test_site_users_do_not_share_drafts_without_authentication(visit, tmp_path):
    with guarded_site(tmp_path, ui="edit") as site:
        put_v3(site, {"anna/key": "private"})
        page = open_annas_draft(visit, site)
        log_in(page, site, "bob")
        expect(page.locator("#keys .lines")).to_have_text("private")
        expect(page.get_by_role("button", name="Read-only")).to_be_visible()
        page.goto("about:blank")


def test_logout_hides_the_draft_until_the_same_user_returns(page, site):
    log_in(page, site, "")
    expect(page.get_by_role("heading", name="Access denied")).to_be_visible()
    expect_no_data(page)
    log_in(page, site, "anna")
    expect(page.get_by_label("Value")).to_have_value("draft")


@pytest.mark.parametrize("status", [401, 302])
def test_denied_status_request_hides_all_data(page, status):
    headers = {"Location": "https://login.example/"}
    page.route(STATUS, lambda route: route.fulfill(status=status, headers=headers))
    expect(page.get_by_role("heading", name="Access denied")).to_be_visible()
    expect_no_data(page)
    page.unroute(STATUS)
    expect(page.get_by_label("Value")).to_have_value("draft")


@pytest.mark.parametrize(
    "response",
    [
        {"content_type": "text/html", "body": "<h1>Log in</h1>"},
        {"json": {"error": "Log in"}},
        {"status": 404},
    ],
    ids=["page", "json", "404"],
)
def test_sites_own_response_to_a_status_request_hides_all_data(page, response):
    page.route(STATUS, lambda route: route.fulfill(**response))
    expect(page.get_by_role("heading", name="Access denied")).to_be_visible()
    expect_no_data(page)
    page.unroute(STATUS)
    expect(page.get_by_label("Value")).to_have_value("draft")


@pytest.mark.parametrize(
    "response",
    [{"status": 502}, {"content_type": "application/json", "body": '{"index":'}],
    ids=["bad gateway", "truncated"],
)
def test_outage_keeps_the_view_and_the_draft(page, response):
    page.route(STATUS, lambda route: route.fulfill(**response))
    expect(page.locator(".freshness")).to_have_text("Disconnected")
    expect(page.get_by_role("tree")).to_contain_text("private")
    expect(page.get_by_label("Value")).to_have_value("draft")


def test_page_enters_the_back_forward_cache_without_its_data(page):
    page.route("**/api/*", lambda route: route.fulfill(status=502))
    # Playwright disables the real cache.
    page.evaluate(
        "dispatchEvent(new PageTransitionEvent('pagehide', { persisted: true }))"
    )
    expect_no_data(page)
    page.unroute("**/api/*")
    expect(page.get_by_label("Value")).to_have_value("draft")


def test_denial_forgets_the_password_but_not_its_users_draft(visit, site):
    opened = visit(site.url, KEY)
    opened.expected.append("403")
    page = opened.page
    sign_in(page, "anna")
    start_draft(page)
    page.route(STATUS, lambda route: route.fulfill(status=403), times=1)
    expect(page.get_by_label("User name")).to_be_visible()
    expect_no_data(page)
    sign_in(page, "anna")
    expect(page.get_by_label("Value")).to_have_value("draft")
