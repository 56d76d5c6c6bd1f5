"""Search for names in both stores."""

import json

import pytest

from kvd.frontend.v2.key_responses import FROZEN_BYTES
from kvd.net.admission.memory_ledger import STALL_SECONDS
from tests.frontend.ui.page import parse_events


def search(page, **params):
    """Run a search, and return the matching paths and the ``end`` event."""
    reply = page.request_api("search", **params)
    assert reply["Content-Type"] == "text/event-stream"
    events = parse_events(reply.body)
    hits = [value for event, value in events if event == "hit"]
    assert events[-1][0] == "end"
    paths = [hit["path"] + ("/" if hit["dir"] else "") for hit in hits]
    return paths, events[-1][1]


@pytest.fixture
def tree(page):
    for path in ("/web/config", "/web/a/b/WEB-1", "/api/web", "/_web/web", "/x/y"):
        page.put(path, "v")
    return page


def test_search_returns_shallow_matches_first(tree):
    paths, end = search(tree, for_="web")
    assert paths == ["/web/", "/api/web", "/web/a/b/WEB-1"]
    assert end == {"searched": 10, "found": 3, "more": False}


@pytest.mark.parametrize(
    ("wanted", "found"),
    [
        ("web/con", ["/web/config"]),
        ("/web", ["/web/", "/api/web", "/web/a/b/WEB-1"]),
        ("eb/a/", ["/web/a/"]),
        ("b/b", []),
        ("_web", []),
    ],
)
def test_search_text_with_a_slash_matches_the_parent_path_and_the_name(
    tree, wanted, found
):
    assert search(tree, for_=wanted)[0] == found


def test_search_can_be_restricted_to_a_subtree(tree):
    assert search(tree, for_="web", below="/web")[0] == ["/web/a/b/WEB-1"]
    assert search(tree, for_="web", below="/none")[0] == []
    assert search(tree, for_="web", below="/x/y")[0] == []


def test_search_with_an_unread_response_counts_against_the_memory_budget(
    page,
):
    for number in range(3000):
        page.put_now(f"/{number}", "v")
    client = page.connect()
    client.wire.capacity = 0
    client.send("GET /ui/api/search?for=0 HTTP/1.1\r\nHost: kvd\r\n\r\n")
    page.settle()
    page.clock.advance(STALL_SECONDS)
    assert page.admission.ledger.used_bytes > FROZEN_BYTES


def test_empty_search_text_is_rejected(tree):
    assert tree.request_api("search").status == 400
    assert tree.request_api("search", for_="/").status == 400


def test_search_returns_at_most_200_results(page):
    for number in range(201):
        page.put_now(f"/d/{number}-x", "v")
    paths, end = search(page, for_="-x")
    assert (len(paths), end["found"], end["more"]) == (200, 200, True)
    page.delete_now("/d/7-x")
    paths, end = search(page, for_="-x")
    assert (len(paths), end["more"]) == (200, False)


def test_long_search_reports_progress(page):
    for number in range(60_000):
        page.put_now(f"/d/{number}", "v")
    events = parse_events(page.request_api("search", for_="none").body)
    (progress,) = [value for event, value in events if event == "progress"]
    assert 50_000 <= progress["searched"] < 60_000


def test_search_of_a_wide_tree_finds_every_match_exactly_once(page, monkeypatch):
    monkeypatch.setattr("kvd.frontend.ui.search._BREADTH_MAX", 3)
    for first in range(5):
        for second in range(5):
            page.put_now(f"/{first}/{second}/x", "v")
    paths, end = search(page, for_="x")
    assert len(set(paths)) == len(paths) == 25
    assert end["searched"] == 5 + 25 + 25


def test_v3_search_matches_keys_and_directories(page):
    for key in ("/reg/pods/pod-1", "/reg/pods/pod-2", "/reg/x", "podium", "POD/"):
        page.put_v3(key, "v")
    paths, end = search(page, root="v3", for_="pod")
    assert paths == [
        "/reg/pods//",
        "/reg/pods/pod-1",
        "/reg/pods/pod-2",
        "POD/",
        "podium",
    ]
    assert end == {"searched": 5, "found": 5, "more": False}
    assert search(page, root="v3", for_="pod", below="/reg/pods/p")[0] == []
    assert search(page, root="v3", for_="reg/x")[0] == ["/reg/x"]


def test_search_stops_when_the_client_disconnects(page):
    for number in range(20_000):
        page.put_now(f"/d/{number}", "v")
    client = page.connect()
    client.send("GET /ui/api/search?for=none HTTP/1.1\r\nHost: k\r\n\r\n")
    client.lose()
    page.settle()
    assert b"end" not in client.output
    assert json.loads(page.request_api("me").body)
