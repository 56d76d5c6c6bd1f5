"""Browser tests that each screen becomes current by itself, or says why it is not."""

import json
import re
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest
from playwright.sync_api import expect

from tests.browser.data import delete_key, put_leased, put_v3, set_key, write
from tests.browser.visit import (
    SET_TAB_HIDDEN,
    allow_changes,
    keys_link,
    wait_for_status_polls,
    wait_until_watching,
)
from tests.support.guarded_site import enable_auth
from tests.support.servers import HOST

BOTH_APIS = pytest.mark.parametrize("api", ["v2", "v3"])


@pytest.fixture(scope="module")
def member(make_members):
    return make_members(1)[0]


@pytest.fixture
def open_page(link, visit):
    """Return a function that opens a screen through the link."""

    def open_page(fragment):
        opened = visit(link.url, fragment)
        opened.expected.append("ERR_")
        return opened.page

    return open_page


@contextmanager
def outage(link, page):
    """Break the link during the block. The footer must report both transitions."""
    footer = page.locator(".freshness")
    expect(footer).to_have_text("Live")
    with link.outage():
        expect(footer).to_have_text("Disconnected")
        yield
    expect(footer).to_have_text("Live")


@pytest.mark.exhaustive
@BOTH_APIS
def test_key_history_and_tree_catch_up_after_an_outage(member, link, open_page, api):
    for path in ("/app/db/host", "/app/color", "/app/doomed"):
        set_key(member, api, path, "old")
    page = open_page(keys_link(api, "/app/db/host"))
    tree = page.get_by_role("tree")
    expect(tree).to_contain_text("doomed")
    with outage(link, page):
        for value in ("newer", "newest"):
            set_key(member, api, "/app/db/host", value)
        set_key(member, api, "/app/color", "green")
        set_key(member, api, "/app/added", "fresh")
        delete_key(member, api, "/app/doomed")
    expect(page.locator(".lines")).to_have_text("newest")
    expect(page.locator(".changes ins")).to_have_text(["newest", "newer", "old"])
    expect(tree).to_contain_text(re.compile("addedfresh.*colorgreen.*hostnewest"))
    expect(tree).not_to_contain_text("doomed")


@pytest.mark.exhaustive
def test_listing_that_is_scrolled_during_an_outage_completes(member, link, open_page):
    for tens in range(21):
        put_v3(member, {f"big/k{tens:02}{ones}": "value" for ones in range(10)})
    page = open_page("#/v3/big/")
    entries = page.get_by_role("table", name="Entries")
    expect(entries).to_contain_text("k010value")
    with outage(link, page):
        page.locator(".node").evaluate("node => node.scrollTo(0, 1e9)")
        expect(entries).to_contain_text("k199no response")
        expect(entries).to_contain_text("Failed to load: no response. Retrying")
    expect(entries).to_contain_text("k199value")
    page.locator(".node").evaluate("node => node.scrollTo(0, 1e9)")
    expect(entries).to_contain_text("k209value")


@pytest.mark.exhaustive
@BOTH_APIS
def test_filter_and_search_catch_up_after_an_outage(member, link, open_page, api):
    name = f"needle-{api}"  # A search covers both APIs.
    set_key(member, api, "/stack/hay", "")
    page = open_page(keys_link(api, "/stack/"))
    expect(page.locator(".node")).to_contain_text("hay")
    page.get_by_placeholder("by name").fill(name)
    page.get_by_role("combobox").fill(name)
    expect(page.locator(".node")).to_contain_text("No names contain")
    expect(page.locator(".hits")).to_contain_text("No matches")
    with outage(link, page):
        set_key(member, api, f"/stack/{name}", "")
    expect(page.locator(".entries a")).to_have_text([name])
    expect(page.locator(".hits")).to_contain_text(f"/stack/{name}")


@pytest.mark.exhaustive
@BOTH_APIS
def test_events_screen_catches_up_after_an_outage(member, link, open_page, api):
    page = open_page(f"#/events?root={api}&below=/log")
    wait_until_watching(page)
    set_key(member, api, "/log/before", "1")
    paths = page.locator(".act + *")
    expect(paths).to_have_text(["/log/before"])
    with outage(link, page):
        expect(page.get_by_role("alert")).to_contain_text("Retrying")
        set_key(member, api, "/log/during", "1")
    expect(paths).to_have_text(["/log/during", "/log/before"])
    expect(page.get_by_role("alert")).to_have_count(0)


@pytest.mark.exhaustive
@pytest.mark.parametrize(("lease", "compacts"), [(0xA0, False), (0xB0, True)])
def test_leases_screen_catches_up_after_an_outage(
    member, link, open_page, lease, compacts
):
    old, new = f"{lease:x}", f"{lease + 1:x}"
    put_leased(member, f"lock-{lease}/{old}", lease)
    page = open_page("#/leases")
    locks = page.get_by_role("region", name="Locks")
    expect(locks).to_contain_text(f"{old} leased")
    with outage(link, page):
        write(member, "POST", "/v3/lease/revoke", json.dumps({"ID": lease}))
        put_leased(member, f"lock-{lease}/{new}", lease + 1)
        if compacts:
            compaction = json.dumps({"revision": revision_of(member)})
            write(member, "POST", "/v3/kv/compaction", compaction)
    expect(locks).to_contain_text(f"{new} leased")
    expect(page.locator("#leases")).to_contain_text(f"/{new}9 hours")
    expect(page.locator("#leases")).not_to_contain_text(old)


def revision_of(member):
    return json.loads(member.fetch("/ui/api/status")[2])["revision"]


@pytest.mark.exhaustive
def test_cluster_screen_catches_up_after_an_outage(member, link, open_page):
    page = open_page("#/cluster?last=10min")
    shown = page.locator("dt:text('v3 revision') + dd")
    expect(shown).to_have_text(str(revision_of(member)))
    with outage(link, page):
        expect(page.get_by_role("alert")).to_contain_text("Retrying")
        put_v3(member, {"counted": ""})
    expect(shown).to_have_text(str(revision_of(member)))


@pytest.mark.exhaustive
def test_clients_screen_catches_up_after_an_outage(member, link, open_page):
    page = open_page("#/clients")
    clients = page.get_by_role("region", name="Heaviest clients")
    expect(clients).to_be_visible()
    newcomer = HTTPConnection(HOST, member.port, source_address=("127.9.9.9", 0))
    with closing(newcomer):
        with outage(link, page):
            expect(page.get_by_role("alert")).to_contain_text("Retrying")
            newcomer.request("PUT", "/v2/keys/newcomer?value=1")
            newcomer.getresponse().read()
            newcomer.request("GET", "/v2/keys/newcomer?wait=true")
        expect(clients).to_contain_text("127.9.9.9")


@pytest.mark.exhaustive
def test_hidden_tab_sends_no_requests_and_then_catches_up(visit, member):
    put_leased(member, "tab/before", 0xC0)
    opened = visit(member.url)
    opened.page.clock.install()
    page = opened.go("#/v3/tab/")
    expect(page.locator(".entries")).to_contain_text("9 hours")
    page.evaluate(SET_TAB_HIDDEN, True)
    page.evaluate("""() => {
        const original = fetch;
        window.fetches = 0;
        window.fetch = (...request) => {
            window.fetches += 1;
            return original(...request);
        };
    }""")
    put_v3(member, {"tab/meanwhile": ""})
    page.clock.run_for("02:00")
    assert page.evaluate("fetches") == 0
    page.evaluate(SET_TAB_HIDDEN, False)
    expect(page.locator(".entries")).to_contain_text("meanwhile")


@pytest.mark.parametrize(
    ("fragment", "path"),
    [
        ("#/clients", "api/clients"),
        ("#/leases", "kv/range"),
        ("#/events?root=v3", "v3/watch"),
        ("#/history", "kvd/changes"),
    ],
)
def test_denied_request_is_repeated_only_on_request(visit, member, fragment, path):
    opened = visit(member.url, "#/cluster")
    opened.expected.append("403")
    page = opened.page
    page.route(f"**/{path}", lambda route: route.fulfill(status=403))
    opened.go(fragment)
    expect(page.get_by_role("alert")).to_contain_text("403")
    expect(page.locator(".freshness")).to_contain_text("failed")
    put_v3(member, {"moving": "on"})
    wait_for_status_polls(page)
    assert opened.count_requests(path) == 1
    page.unroute_all()
    page.get_by_role("button", name="Try again").click()
    expect(page.get_by_role("alert")).to_have_count(0)


def test_next_user_sees_neither_the_data_nor_the_draft_of_the_last(visit, make_members):
    (member,) = make_members(1, ui="edit")
    put_v3(member, {"anna/key": "stored", "private": "for root"})
    enable_auth(member)
    page = visit(member.url, "#/v3/anna/key").page

    def sign_in(user):
        page.get_by_label("User name").fill(user)
        page.get_by_label("Password").fill("secret")
        page.keyboard.press("Enter")
        expect(page.get_by_role("button", name=user)).to_be_visible()
        allow_changes(page)

    sign_in("root")
    expect(page.get_by_role("tree")).to_contain_text("for root")
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value").fill("draft of root")
    page.route("**/kv/range", lambda _: None)  # Only a cache could show keys now.
    page.get_by_role("button", name="root").click()
    page.get_by_role("button", name="Sign out").click()
    sign_in("anna")
    assert not re.search("private|stored", page.locator("#keys").inner_text())
    page.unroute("**/kv/range")
    page.get_by_role("button", name="Edit").click()
    expect(page.get_by_label("Value")).to_have_value("stored")


@pytest.mark.exhaustive
def test_screen_starts_over_for_another_cluster_with_a_higher_revision(
    make_members, link, open_page
):
    (lost,), (restored,) = make_members(1), make_members(1)
    put_v3(lost, {"key": "lost"})
    for value in ("one", "two"):
        put_v3(restored, {"key": value})
    link.port = lost.port
    page = open_page("#/v3/key")
    expect(page.locator(".changes ins")).to_have_text(["lost"])
    with outage(link, page):
        link.port = restored.port
    expect(page.locator(".changes ins")).to_have_text(["two", "one"])


@pytest.mark.exhaustive
def test_screen_starts_over_if_the_revision_goes_back(make_members, link, open_page):
    # The same peer URL gives both clusters the same ID.
    peer_url = f"http://{HOST}:1"
    options = {
        "name": "twin",
        "initial-advertise-peer-urls": peer_url,
        "initial-cluster": f"twin={peer_url}",
        "initial-cluster-token": "twin",
    }
    (lost,), (restored,) = make_members(1, **options), make_members(1, **options)
    put_v3(restored, {"sibling": "restored", "key": "restored"})
    put_v3(lost, {"sibling": "lost", "key": "lost"})
    put_v3(lost, {"key": "lost too"})
    link.port = lost.port
    page = open_page("#/v3/key")
    expect(page.locator(".changes ins")).to_have_text(["lost too", "lost"])
    with outage(link, page):
        link.port = restored.port
    expect(page.locator(".changes ins")).to_have_text(["restored"])
    expect(page.get_by_role("tree")).to_contain_text("siblingrestored")


@pytest.mark.exhaustive
def test_expensive_watch_pauses_and_resumes_without_a_gap(visit, make_members):
    (member,) = make_members(1)
    page = visit(member.url, "#/events?root=v3").page
    wait_until_watching(page)
    put_v3(member, {"heavy": ""})
    expect(page.locator(".act")).to_have_count(1)
    page.evaluate("performance.now = () => 1e9")  # The budget no longer refills.
    for _ in range(8):
        put_v3(member, {"heavy": "x" * 1_000_000})
    expect(page.locator("#events")).to_contain_text("Live updates stopped")
    assert page.locator(".act").count() < 9
    page.get_by_role("button", name="Keep watching").click()
    revisions = [str(revision) for revision in range(10, 1, -1)]
    expect(page.locator(".log span:has(+ .act)")).to_have_text(revisions)
