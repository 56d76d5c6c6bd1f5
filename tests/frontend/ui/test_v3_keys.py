"""The keys of v3 as a tree, through the page's API."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, fail, succeed

from kvd.errors import Unavailable, UnavailableReason
from kvd.frontend.v3.lease_clock import UNKNOWN
from kvd.store.mvcc.messages import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    Request,
)
from tests.client_port import NOW_NS
from tests.frontend.ui.page import UiPort


@pytest.fixture
def tree(page):
    for key in (
        "a",
        "a-b",
        "a/x",
        "a/y/z",
        "a/y/zz",
        "b/",
        "/registry/pods/one",
        "/registry/pods/two",
    ):
        page.put_v3(key, f"value of {key}")
    return page


def rows(listing):
    return [
        child["name"] + ("/" if child.get("dir") else "")
        for child in listing["children"]
    ]


def get_v3(page, name, **params):
    return page.api(name, root="v3", **params)


def test_common_prefix_up_to_a_slash_is_listed_as_a_directory(tree):
    listing = get_v3(tree, "children")
    assert rows(listing) == ["/", "a", "a-b", "a/", "b/"]
    assert listing["count"] == 5
    assert listing["index"] == 9
    assert listing["children"][0] == {"name": "", "dir": True, "count": 2}
    assert listing["children"][3] == {"name": "a", "dir": True, "count": 3}
    assert rows(get_v3(tree, "children", of="a/")) == ["x", "y/"]
    assert rows(get_v3(tree, "children", of="a/y/")) == ["z", "zz"]
    assert rows(get_v3(tree, "children", of="/")) == ["registry/"]


def test_listing_resumes_after_a_key_or_a_directory(tree):
    assert rows(get_v3(tree, "children", after="a", limit=1)) == ["a-b"]
    assert rows(get_v3(tree, "children", after="a/")) == ["b/"]
    first = get_v3(tree, "children", limit=2)
    assert (rows(first), first["more"], first["count"]) == (["/", "a"], True, 5)


def test_v3_listing_filter_is_case_insensitive(tree):
    found = get_v3(tree, "children", match="B")
    assert (rows(found), found["count"]) == (["a-b", "b/"], 2)


def test_key_ending_in_a_slash_is_shown_as_a_directory_only_once_it_has_children(tree):
    assert get_v3(tree, "key", path="b/")["value"] == "value of b/"
    assert rows(get_v3(tree, "children", of="b/")) == [""]
    tree.put_v3("b/c", "1")
    assert get_v3(tree, "key", path="b/")["dir"] is True


def test_key_endpoint_describes_a_v3_key(tree):
    tree.put_v3("a", "new")
    result = get_v3(tree, "key", path="a")
    assert [change["index"] for change in result.pop("changes")] == [10, 2]
    assert result == {
        "path": "a",
        "index": 10,
        "asked_majority": False,
        "dir": False,
        "created": 2,
        "modified": 10,
        "version": 2,
        "size": 3,
        "text": True,
        "value": "new",
        "changed": {"time": NOW_NS // 10**6, "action": "put"},
        "changes_since": None,
    }


def key_history(result):
    return [
        (item["index"], item.get("version"), item.get("old"), item.get("new"))
        for item in result["changes"]
    ]


def test_key_history_reaches_back_to_the_last_compaction(page):
    """This includes revisions that the UI's own history has evicted."""
    for value in ("1", "2", "3"):
        page.put_v3("a", value)
    page.changes.store_history("v3").queues.clear()
    page.put_v3("a", "4")
    shown = [(5, 4, "3", "4"), (4, 3, "2", "3"), (3, 2, "1", "2"), (2, 1, None, "1")]
    assert key_history(get_v3(page, "key", path="a")) == shown
    compaction = Request(compaction=CompactionRequest(revision=3)).SerializeToString()
    page.v3.apply(index=1, time_ns=NOW_NS, body=compaction)
    result = get_v3(page, "key", path="a")
    assert key_history(result) == [*shown[:2], (3, 2, None, "2")]


def test_not_found_error_includes_the_history_of_a_deleted_key(page):
    page.put_v3("a", "1")
    deletion = Request(delete_range=DeleteRangeRequest(key=b"a")).SerializeToString()
    page.v3.apply(index=1, time_ns=NOW_NS, body=deletion)
    result = json.loads(page.request_api("key", root="v3", path="a").body)
    assert result["code"] == "not-found"
    assert key_history(result) == [(3, None, "1", None), (2, 1, None, "1")]
    page.put("/b", "1")
    page.delete_now("/b")
    result = json.loads(page.request_api("key", path="/b").body)
    assert [change["action"] for change in result["changes"]] == ["delete", "set"]


def test_leased_key_shows_its_lease_id_and_ttl(page):
    page.v3.apply(
        index=1,
        time_ns=1,
        body=Request(lease_grant=LeaseGrantRequest(TTL=60, ID=255)).SerializeToString(),
    )
    page.put_v3("k", "v", lease=255)
    assert get_v3(page, "children")["children"][0]["lease"] == "ff"
    result = get_v3(page, "key", path="k")
    assert (result["lease"], result["ttl"]) == ("ff", 30)
    page.lease = succeed(UNKNOWN)
    assert "ttl" not in get_v3(page, "key", path="k")


def test_lease_ttl_is_omitted_without_a_leader(page):
    grant = LeaseGrantRequest(TTL=60, ID=255)
    page.v3.apply(
        index=1, time_ns=1, body=Request(lease_grant=grant).SerializeToString()
    )
    page.put_v3("k", "v", lease=255)
    page.lease = fail(Unavailable(UnavailableReason.NO_LEADER, may_take_effect=False))
    assert "ttl" not in get_v3(page, "key", path="k")
    page.lease = Deferred()
    client = page.connect()
    client.send("GET /ui/api/key?root=v3&path=k HTTP/1.1\r\nHost: k\r\n\r\n")
    assert client.output == b""
    page.clock.advance(1)
    assert b'"lease":"ff"' in client.output


def test_directory_count_includes_all_nested_keys(tree):
    assert get_v3(tree, "key", path="a/")["count"] == 3
    assert get_v3(tree, "key")["count"] == 8


@pytest.mark.parametrize(
    ("path", "nearest"),
    [("a/none", "a/"), ("a/y/none/x/", "a/y/"), ("none", ""), ("/none/x", "/")],
)
def test_missing_v3_path_reports_the_nearest_existing_directory(tree, path, nearest):
    response = tree.request_api("key", root="v3", path=path)
    assert response.status == 404
    assert json.loads(response.body)["nearest"] == nearest


@given(
    st.lists(st.text("a/", max_size=8), max_size=3),
    st.text("a/", min_size=1, max_size=10),
)
def test_missing_key_reports_its_longest_existing_prefix_as_nearest_directory(
    keys, path
):
    page = UiPort()
    for key in filter(None, keys):
        page.put_v3(key, "v")
    response = page.request_api("key", root="v3", path=path)
    above = [path[:end] for end in range(len(path)) if path[:end].endswith("/")]
    there = [item for item in above if any(key.startswith(item) for key in keys)]
    if response.status == 404:
        assert json.loads(response.body)["nearest"] == max(there, key=len, default="")


def test_listing_a_missing_directory_returns_404(tree):
    assert tree.request_api("children", root="v3", of="none/").status == 404


def test_large_v3_directory_is_listed_correctly_across_batches(page):
    for number in range(9000):
        page.put_v3(f"d/{number:05}", "v")
    page.put_v3("d/04000/below", "v")
    listing = get_v3(page, "children", of="d/", after="03998", limit=3)
    assert rows(listing) == ["03999", "04000", "04000/"]
    assert listing["count"] == 9001
    assert listing["more"]


def test_value_endpoint_downloads_a_binary_v3_value(page):
    page.put_v3("x/\udcff", b"\0\xff")
    response = page.request_api("value", root="v3", path="x/\udcff")
    assert response.body == b"\0\xff"
    assert response["Content-Disposition"] == "attachment; filename*=UTF-8''%FF"
    assert page.request_api("value", root="v3", path="x").status == 404


def test_unusual_v3_keys_round_trip(page):
    for key in ("\udcff/\udc80", "//", "\0", "<b>", "a//b"):
        page.put_v3(key, "v")
        assert get_v3(page, "key", path=key)["path"] == key
    assert rows(get_v3(page, "children", of="/")) == ["/"]


def test_empty_v3_store_has_an_empty_listing(page):
    assert get_v3(page, "children")["children"] == []
    assert get_v3(page, "key")["count"] == 0
