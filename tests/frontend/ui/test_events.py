"""Tests for the web UI's ``events`` endpoint."""

from __future__ import annotations

from kvd.frontend.ui.changes import LONG_BYTES
from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.auth_codec import SetAuthEnabled
from kvd.store.v2.permissions import Permissions
from tests.client_port import NOW_NS
from tests.frontend.v2.accounts import HASH, apply_auth_change, basic_auth_header

NOW_MS = NOW_NS // 10**6


def event_paths(result):
    return [
        (change["path"], change["count"]) if "folded" in change else change["path"]
        for change in result["changes"]
    ]


def test_events_are_empty_on_a_new_member(page):
    assert page.api("events", below="/") == {
        "index": 0,
        "changes": [],
        "more": False,
        "rate": [],
        "busiest": [],
        "back": [],
    }


def test_events_are_listed_newest_first_with_old_and_new_values(page):
    page.put("/a/b", "1")
    page.put("/a/b", "2")
    page.delete_now("/a/b")
    result = page.api("events", below="/a")
    assert result["index"] == 3
    assert [
        (
            change["index"],
            change["kind"],
            change.get("old"),
            change.get("new"),
        )
        for change in result["changes"]
    ] == [(3, "deleted", "2", None), (2, "set", "1", "2"), (1, "created", None, "1")]
    assert result["rate"] == [[NOW_MS, 3]]
    assert result["busiest"] == [{"path": "/a", "count": 3}]
    assert result["back"] == [{"path": "/a", "since": NOW_MS}]


def test_events_can_be_filtered_by_kind_and_path(page):
    for path in ("/a/1", "/b/1", "/a/1", "/a/2"):
        page.put_now(path, "x")
    page.delete_now("/a/1")
    assert event_paths(page.api("events", below="/a", kinds="created")) == [
        "/a/2",
        "/a/1",
    ]
    assert event_paths(page.api("events", kinds="deleted,set")) == ["/a/1", "/a/1"]
    assert page.api("events", below="/a")["rate"] == [[NOW_MS, 4]]
    assert page.api("events", below="/b")["busiest"] == [{"path": "/b", "count": 1}]


def test_burst_of_events_is_collapsed_into_a_summary_expandable_by_index_range(page):
    page.put_now("/config/a", "x")
    for number in range(300):
        page.put_now(f"/queue/{number}", "x")
    result = page.api("events", below="/")
    assert event_paths(result) == [("/queue", 300), "/config/a"]
    summary = result["changes"][0]
    inner = {"below": summary["path"], "from_": summary["from"], "to": summary["to"]}
    opened = page.api("events", limit=100, **inner)
    assert opened["more"]
    assert event_paths(opened) == [f"/queue/{number}" for number in range(299, 199, -1)]
    rest = page.api("events", before=opened["changes"][-1]["index"], **inner)
    assert (len(rest["changes"]), rest["more"]) == (200, False)


def test_events_from_the_same_second_are_never_split_across_pages(page):
    for number in range(30):
        for key in range(4):
            page.put_now(f"/a/{number}-{key}", "x")
        page.clock.advance(1)
    found, before = [], {}
    while True:
        result = page.api("events", limit=15, **before)
        found += result["changes"]
        if not result["more"]:
            break
        assert len(result["changes"]) == 16
        before = {"before": found[-1]["index"]}
    assert [change["index"] for change in found] == list(range(120, 0, -1))


def test_at_most_eight_busiest_directories_are_listed(page):
    for number in range(20):
        for key in range(number):
            page.put_now(f"/{number}/{key}", "x")
    result = page.api("events", limit=1)
    assert result["busiest"][0] == {"path": "/19", "count": 19}
    assert len(result["busiest"]) == len(result["back"]) == 8


def test_events_include_large_values_in_full_if_they_are_under_the_size_limit(page):
    for number in range(10):
        page.put_now(f"/a/{number}", "x" * (LONG_BYTES - 100))
    sizes = {len(item["new"]) for item in page.api("events")["changes"]}
    assert sizes == {LONG_BYTES - 100}


def test_v3_events_are_filtered_by_prefix(page):
    for key in ("a", "a/b", "a/b/c", "/r/s/t"):
        page.put_v3(key, "x")
    result = page.api("events", root="v3", below="a/")
    assert event_paths(result) == ["a/b/c", "a/b"]
    assert result["busiest"] == [
        {"path": "a/", "count": 1},
        {"path": "a/b/", "count": 1},
    ]
    result = page.api("events", root="v3", below="")
    assert len(result["changes"]) == 4
    assert {item["path"] for item in result["back"]} == {"", "a/", "/r/"}


def test_events_include_only_keys_that_the_user_may_read(page):
    apply_auth_change(page, PutUser("root", HASH))
    apply_auth_change(page, PutRole("web", Permissions(("/web/*", "/one"), None)))
    apply_auth_change(page, PutUser("ann", HASH, roles=("web",)))
    apply_auth_change(page, SetAuthEnabled(True))
    for path in ("/web/a", "/no/a", "/one", "/one-more", "/web/b"):
        page.put_now(path, "x")
    ann = {"headers": f"{basic_auth_header('ann')}\r\n"}
    result = page.api("events", **ann)
    assert event_paths(result) == ["/web/b", "/one", "/web/a"]
    assert result["rate"] == [[NOW_MS, 3]]
    assert [item["path"] for item in result["busiest"]] == ["/web"]
    assert [item["path"] for item in result["back"]] == ["/", "/web"]
    assert page.request_api("events", below="/no", **ann).status == 403
    assert page.request_api("events", root="v3", **ann).status == 403
    root = {"headers": f"{basic_auth_header('root')}\r\n"}
    assert len(page.api("events", **root)["changes"]) == 5
