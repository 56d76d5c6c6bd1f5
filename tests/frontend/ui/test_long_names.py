"""Tests that very long key names do not produce huge web UI responses."""

import pytest

from tests.frontend.ui.page import parse_events
from tests.reactor_timing import ITERATION_MAX_MS, iteration_ms

RESPONSE_BYTES_MAX = 5 << 20  # JSON takes up to six bytes per character
LONG = "\x01" * 60_000
DEEP = "a/" * 500_000


def rows_of(page, name, **params):
    output = page.request_api(name, **params)
    assert len(output.body) < RESPONSE_BYTES_MAX
    return page.api(name, **params)


def walk(page, **params):
    """Fetch every page of a listing. Return the names and the page count."""
    names, pages, after, more = [], 0, "", True
    while more:
        notified = rows_of(page, "children", after=after, **params)
        more, rows = notified["more"], notified["children"]
        names += [row["name"] for row in rows]
        after = names[-1] + ("/" if params["root"] == "v3" and rows[-1]["dir"] else "")
        pages += 1
    return names, pages


def test_long_key_names_reduce_the_number_of_entries_per_listing_page(page):
    names = [f"{number:03}{LONG}" for number in range(50)]
    for name in names:
        page.put_now(f"/d/{name}", "v")
        page.put_v3(f"d/{name}/x", "v")
    assert walk(page, root="v2", of="/d") == (names, 10)
    assert walk(page, root="v3", of="d/") == (names, 10)


def test_long_key_names_reduce_the_number_of_events_per_page(page):
    for number in range(50):
        page.clock.advance(1)
        page.put_now(f"/{number:03}{LONG}", "v")
    seen, before, more = [], 0, True
    while more:
        notified = rows_of(page, "events", before=before)
        more = notified["more"]
        seen += [change["index"] for change in notified["changes"]]
        before = seen[-1]
    assert seen == list(range(50, 0, -1))


def test_long_key_name_reduces_the_number_of_history_entries_returned(page):
    for _ in range(50):
        page.put_v3(LONG, "v")
    assert len(rows_of(page, "key", root="v3", path=LONG)["changes"]) == 5


def test_download_file_name_is_truncated_and_keeps_its_extension(page):
    page.put_v3(f"{LONG}.pem", "v")
    output = page.request_api("value", root="v3", path=f"{LONG}.pem")
    assert (
        output["Content-Disposition"]
        == f"attachment; filename*=UTF-8''{'%01' * 96}.pem"
    )


def test_long_names_reduce_the_number_of_search_results(page):
    for number in range(50):
        page.put_v3(f"{number:03}{LONG}", "v")
    output = page.request_api("search", root="v3", for_="0")
    assert len(output.body) < 2 * RESPONSE_BYTES_MAX
    event, end = parse_events(output.body)[-1]
    assert (event, end["more"]) == ("end", True)


@pytest.mark.parametrize(
    "query",
    [f"key?path=b{DEEP}", f"children?of=b{DEEP}", "search?for=a", "events?below="],
    ids=lambda query: query.replace(DEEP, "~"),
)
def test_key_with_half_a_million_levels_does_not_block_the_reactor(page, query):
    page.put_v3(DEEP[2:], "v")
    page.api("events")  # drains the feed
    target = f"/ui/api/{query}&root=v3"
    assert iteration_ms(lambda: page.get(target)) < ITERATION_MAX_MS
