"""Browser tests for what the editor says about slow, lost and conflicting writes."""

import re

import pytest
from playwright.sync_api import expect

from tests.browser.data import delete_key, set_key
from tests.browser.visit import allow_changes, click, keys_link, wait_for_status_polls

WRITES = re.compile(r"/v3/kv/txn|/v2/keys/.*prev(Index|Exist)")
UNKNOWN = "may or may not have been applied"

pytestmark = pytest.mark.parametrize("api", ["v2", "v3"])


@pytest.fixture(scope="module")
def member(make_members):
    return make_members(1, ui="edit")[0]


@pytest.fixture
def opened(member, link, visit, api):
    """A visit to a key with the value "old", with editing enabled."""
    set_key(member, api, "/dir/key", "old")
    opened = visit(link.url, keys_link(api, "/dir/key"))
    opened.may_write = True
    opened.expected.append("ERR_|40[34]|412|502")
    allow_changes(opened.page)
    return opened


@pytest.fixture
def panel(opened):
    return opened.page.locator("#keys article")


def save(panel, text):
    click(panel, "Edit")
    panel.get_by_label("Value").fill(text)
    click(panel, "Review", "Save")


def apply_and_fail(route):
    route.fetch()
    route.fulfill(status=502)


@pytest.mark.exhaustive
def test_saving_shows_progress_even_after_the_key_has_changed(opened, panel):
    held = []
    opened.page.route(WRITES, lambda route: held.append((route, route.fetch())))
    save(panel, "mine")
    expect(opened.page.locator(".facts")).to_contain_text("4 bytes")
    expect(panel.get_by_role("button", name="Saving…")).to_be_disabled()
    ((route, response),) = held
    route.fulfill(response=response)
    expect(panel.locator(".lines")).to_have_text("mine")


def test_lost_response_is_not_blamed_on_another_client(link, panel, api):
    """Chromium repeats the request by itself, and that copy's condition fails."""
    link.lose_response_to = b"PUT " if api == "v2" else b"POST /v3/kv/txn"
    save(panel, "mine")
    expect(panel).to_contain_text("did not confirm your change, but the key now has")
    click(panel, "Show the key")
    expect(panel.locator(".lines")).to_have_text("mine")


@pytest.mark.exhaustive
def test_bad_gateway_is_an_unknown_outcome_and_is_not_retried(
    member, opened, panel, api
):
    opened.page.route(WRITES, lambda route: route.fulfill(status=502))
    save(panel, "mine")
    expect(panel).to_contain_text(UNKNOWN)
    expect(panel.get_by_label("Value")).to_have_value("mine")
    opened.page.get_by_role("link", name="Clients").click()
    wait_for_status_polls(opened.page, 2)
    opened.page.go_back()
    expect(panel).to_contain_text(UNKNOWN)
    assert len(opened.writes()) == 1
    set_key(member, api, "/dir/key", "theirs")
    expect(panel.locator("ins")).to_have_text(["theirs", "mine"])
    expect(panel).to_contain_text(UNKNOWN)


@pytest.mark.exhaustive
def test_denied_write_is_not_reported_as_unknown(opened, panel):
    opened.page.route(WRITES, lambda route: route.fulfill(status=403))
    save(panel, "mine")
    expect(panel.get_by_role("alert")).to_have_text(
        "The member returned HTTP status 403."
    )


@pytest.mark.exhaustive
def test_timeout_is_explained_in_plain_words(opened, panel, api):
    text = "etcdserver: request timed out"
    bodies = {
        "v2": {"errorCode": 300, "message": "Raft Internal Error", "cause": text},
        "v3": {"error": text, "message": text, "code": 14},
    }
    opened.expected.append("503")
    opened.page.route(WRITES, lambda route: route.fulfill(status=503, json=bodies[api]))
    save(panel, "mine")
    expect(panel.get_by_role("alert")).to_have_text(
        f"The change {UNKNOWN}. The cluster did not respond in time."
    )


@pytest.mark.exhaustive
def test_unconfirmed_creation_and_deletion_report_their_effect(opened, panel):
    opened.page.route(WRITES, apply_and_fail)
    panel.get_by_role("link", name="dir", exact=True).click()
    click(panel, "New key")
    panel.get_by_label("Path").fill("/dir/new")
    click(panel, "Review", "Save", "Show the key")
    expect(panel).to_contain_text("Empty value")
    click(panel, "Delete", "Delete")
    expect(panel).to_contain_text("did not confirm the deletion. This path no longer")


@pytest.mark.exhaustive
def test_draft_of_a_missing_key_does_not_adopt_one_that_appears(
    member, opened, panel, api
):
    delete_key(member, api, "/dir/key")
    click(panel, "New key")
    panel.get_by_label("Value").fill("mine")
    opened.page.get_by_role("link", name="Clients").click()
    expect(panel).to_have_count(0)
    set_key(member, api, "/dir/key", "theirs")
    opened.page.go_back()
    expect(panel).to_contain_text("Another client modified this key")
    expect(panel.locator("ins")).to_have_text(["theirs", "mine"])


@pytest.mark.exhaustive
def test_draft_survives_an_outage(link, opened, panel):
    click(panel, "Edit")
    panel.get_by_label("Value").fill("mine")
    with link.outage():
        expect(opened.page.locator(".freshness")).to_have_text("Disconnected")
    expect(opened.page.locator(".freshness")).to_have_text("Live")
    click(panel, "Review", "Save")
    expect(panel.locator(".lines")).to_have_text("mine")


def test_key_that_changes_behind_the_delete_form_needs_another_click(
    member, opened, panel, api
):
    set_key(member, api, "/dir/other", "keeps the directory")
    click(panel, "Delete")
    set_key(member, api, "/dir/key", "theirs")
    expect(opened.page.locator(".facts")).to_contain_text("6 bytes")
    click(panel, "Delete")
    expect(panel).to_contain_text("Another client modified this")
    expect(panel.get_by_role("button", name="Delete anyway")).to_be_enabled()
    expect(panel.get_by_role("button", name="Delete", exact=True)).to_be_disabled()
    set_key(member, api, "/dir/key", "changed again")
    click(panel, "Delete anyway")
    expect(opened.page).to_have_url(re.compile("/dir/?$"))


def test_new_key_at_an_existing_path_is_not_reviewed_as_a_creation(panel):
    panel.get_by_role("link", name="dir", exact=True).click()
    click(panel, "New key")
    panel.get_by_label("Path").fill("/dir/key")
    panel.get_by_label("Value").fill("old")
    click(panel, "Review")
    expect(panel.get_by_role("alert")).to_have_text("This key already exists.")
    expect(panel).not_to_contain_text("Creates")


@pytest.mark.exhaustive
def test_late_response_to_a_save_does_not_discard_a_newer_draft(opened, panel):
    page, held = opened.page, []

    def leave():
        page.get_by_role("link", name="Clients").click()
        expect(panel).to_have_count(0)

    page.route(WRITES, lambda route: held.append(route))  # noqa: PLW0108 -- Playwright rejects built-ins
    save(panel, "first")
    leave()
    page.go_back()
    panel.get_by_label("Value").fill("second")
    leave()
    held[0].continue_()
    wait_for_status_polls(page, 2)
    page.go_back()
    expect(panel).to_contain_text("second")
