"""Browser tests with a huge directory and a high event rate."""

import re
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from tests.browser.data import put, put_v3, write
from tests.support.servers import HOST

pytestmark = pytest.mark.exhaustive

KEYS = 100_000
KEYS_AT_ONCE = 2_000
EVENTS = 4_000
EVENT_SECONDS = 4.0
ROWS_MAX = 60
HEAD = "HTTP/1.1\r\nHost: k\r\nContent-Type: application/x-www-form-urlencoded\r\n"


def write_evenly(port: int, paths: list[str], seconds: float) -> int:
    """Write v2 keys at an even rate over one connection. Return the last index."""
    started = time.monotonic()
    with (
        socket.create_connection((HOST, port)) as connection,
        ThreadPoolExecutor(1) as reader,
    ):
        index = reader.submit(_read_responses, connection, len(paths))
        for number, path in enumerate(paths):
            line = f"PUT /v2/keys{path} {HEAD}Content-Length: 7\r\n\r\nvalue=x"
            connection.sendall(line.encode())
            due = started + seconds * number / len(paths)
            time.sleep(max(0.0, due - time.monotonic()))
        return index.result()


def _read_responses(connection: socket.socket, count: int) -> int:
    for line in connection.makefile("rb"):
        name, _, value = line.partition(b": ")
        count -= name == b"X-Etcd-Index"
        if not count:
            return int(value)
    raise EOFError(f"{count} answers are missing")


@pytest.fixture(scope="module")
def member(make_members):
    """A member with 100,000 v3 keys, written in large transactions."""
    (member,) = make_members(1, **{"max-txn-ops": KEYS_AT_ONCE})
    for first in range(0, KEYS, KEYS_AT_ONCE):
        numbers = range(first, first + KEYS_AT_ONCE)
        put_v3(member, {f"much/key-{number:06}": "value" for number in numbers})
    return member


def test_directory_of_100000_keys_renders_few_dom_rows(visit, member):
    page = visit(member.url, "#/keys/").page
    page.get_by_role("treeitem", name="v3").click()
    page.get_by_role("treeitem", name="much").click()
    expect(page).to_have_url(re.compile("#/v3/much/$"))
    expect(page.get_by_role("table", name="Entries")).to_contain_text("key-000000")
    expect(page.locator("main#keys")).to_contain_text("100,000")
    assert page.locator("[role=treeitem]").count() <= ROWS_MAX
    assert page.locator(".entries [role=row]").count() <= ROWS_MAX + 2

    page.get_by_placeholder("by name").fill("99999")
    expect(page.get_by_role("table", name="Entries")).to_contain_text("key-099999")
    page.keyboard.press("Escape")
    page.keyboard.press("/")
    page.get_by_role("combobox").fill("y-0543")
    expect(page.get_by_role("option", name="much/key-054300")).to_be_visible()


# As in a busy browser, each effect then runs only just before the next render.
DELAY_EFFECTS = """() => {
    const original = setTimeout;
    window.setTimeout = (run, ms) => original(run, ms ?? 5000);
}"""


@pytest.mark.parametrize("is_busy", [False, True])
def test_scrolling_loads_the_following_pages(visit, member, is_busy):
    page = visit(member.url, "#/v3/much/").page
    entries = page.get_by_role("table", name="Entries")
    expect(entries).to_contain_text("value")
    if is_busy:
        page.evaluate(DELAY_EFFECTS)
    for last in ("key-000199", "key-000399"):
        expect(entries).to_contain_text("value")
        page.locator("article.node").evaluate("node => node.scrollTo(0, 1e9)")
        expect(entries).to_contain_text(last)
        expect(entries).not_to_contain_text("Loading")
        page.wait_for_timeout(500)  # A page that nobody needs would arrive by now.


def test_leases_screen_scans_100000_keys_without_asking(visit, member):
    """This test must run before the next one, which adds a key."""
    page = visit(member.url, "#/leases").page
    expect(page.locator("#leases")).to_contain_text("Locks, semaphores and elections")


def test_lock_holder_is_found_among_100000_keys(visit, member):
    write(member, "POST", "/v3/lease/grant", '{"ID": 177, "TTL": 900}')
    write(member, "POST", "/v3/lock/lock", '{"name": "eg==", "lease": 177}')
    opened = visit(member.url, "#/leases")
    page = opened.page
    expect(page.locator("#leases")).to_contain_text("all 100,001 keys")
    assert not any("keys_only" in (sent.post_data or "") for sent in opened.requests)
    page.get_by_role("button", name="Scan all keys").click()
    locks = page.get_by_role("region", name="Locks")
    expect(locks.get_by_role("cell")).to_contain_text(["z", "b1"])


def test_search_asks_before_it_reads_more_than_100000_names(visit, member):
    put_v3(member, {"zebra": "last"})
    page = visit(member.url, "#/v3/zebra").page
    page.get_by_role("combobox").fill("ebr")
    expect(page.get_by_role("status")).to_contain_text(
        "No matches in the first 100,000"
    )
    page.get_by_role("button", name="Search all names").click()
    expect(page.get_by_role("option", name="zebra")).to_be_visible()


def test_tree_shows_a_key_that_follows_a_partly_loaded_directory(visit, member):
    put_v3(member, {"next/door": "1"})
    opened = visit(member.url, "#/v3/much/key-000500")
    selected = opened.page.get_by_role("treeitem", selected=True)
    expect(selected).to_contain_text("key-000500")
    opened.page.evaluate("location.hash = '#/v3/next/door'")
    expect(selected).to_contain_text("door")
    expect(opened.page.get_by_role("tree")).to_have_attribute("aria-busy", "false")
    expect(selected).to_be_in_viewport()
    large = opened.page.get_by_role("treeitem", name="much")
    expect(large).to_have_attribute("aria-expanded", "false")


def test_v2_directory_reloads_only_up_to_5000_entries(visit, member):
    batches = [[f"/wide/key-{batch}-{n}" for n in range(100)] for batch in range(50)]
    with ThreadPoolExecutor(len(batches)) as writers:
        list(writers.map(lambda paths: write_evenly(member.port, paths, 0), batches))
    opened = visit(member.url, "#/keys/wide")
    shown = opened.page.locator("#keys article")
    refresh = opened.page.get_by_role("button", name="Refresh")
    expect(shown).to_contain_text("key-0")
    expect(refresh).to_have_count(0)
    put(member, "/wide/a", "live")
    expect(shown).to_contain_text("5,001 entries")
    expect(shown).to_contain_text(re.compile("Loaded .+ ago"))

    listings = opened.count_requests("/v2/keys/wide")
    put(member, "/wide/b", "on request")
    expect(opened.page.locator(".freshness")).to_contain_text("old")
    assert opened.count_requests("/v2/keys/wide") == listings
    refresh.click()
    expect(shown).to_contain_text("on request")

    shown.get_by_role("link", name="b", exact=True).click()
    expect(opened.page.locator(".tree .notice")).to_contain_text("/wide is too large")


def test_only_the_visible_page_reloads_and_it_keeps_its_place(visit, member):
    opened = visit(member.url, "#/v3/much/")
    entries = opened.page.get_by_role("table", name="Entries")
    for last in ("key-000199", "key-000399"):
        expect(entries).to_contain_text("value")
        opened.page.locator("article.node").evaluate("node => node.scrollTo(0, 1e9)")
        expect(entries).to_contain_text(last)
        expect(entries).not_to_contain_text("Loading")
    opened.requests.clear()
    put_v3(member, {"much/key-000398a": "inserted", "much/key-000400": "updated"})
    expect(entries).to_contain_text(re.compile("inserted.*000399.*000400updated"))
    first_page = {"key": "bXVjaC8=", "keys_only": True}.items()
    bodies = [request.post_data_json or {} for request in opened.requests]
    assert not any(first_page <= body.items() for body in bodies)


def test_ui_counts_every_event_at_a_thousand_events_per_second(visit, member):
    page = visit(member.url, "#/events?below=/queue").page
    newest = page.locator("#events [role=rowgroup] [role=row]").first
    write_evenly(member.port, ["/queue/first"], 0)
    expect(newest).to_contain_text("/queue/first")
    paths = [f"/queue/{number % 500}" for number in range(EVENTS)]
    last = write_evenly(member.port, paths, EVENT_SECONDS)
    expect(newest).to_contain_text(f"{last:,}")
    # The row count includes the headings and the first event.
    log = page.get_by_role("treegrid")
    expect(log).to_have_attribute("aria-rowcount", f"{EVENTS + 2}")
    expect(page.locator("main#events")).not_to_contain_text("missed")
