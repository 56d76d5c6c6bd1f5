"""The v2 tree through the page's API: children, key, value."""

import json

import pytest

from kvd.config import Config
from tests.client_port import NOW_NS
from tests.frontend.ui.page import UiPort


@pytest.fixture
def tree(page):
    page.put("/a/one", "1")
    page.put("/a/two", "2", ttl=100)
    page.put("/a/sub/x", "x")
    page.put("/a/sub/y", "y")
    page.put("/a/_hidden", "h")
    page.put("/b", "b")
    return page


def names(listing):
    return [child["name"] for child in listing["children"]]


def test_listing_is_sorted_and_has_type_size_and_value_preview(tree):
    assert tree.api("children", of="/a") == {
        "path": "/a",
        "count": 3,
        "index": 6,
        "more": False,
        "children": [
            {"name": "one", "size": 1, "text": True, "value": "1"},
            {"name": "sub", "dir": True, "count": 2},
            {"name": "two", "size": 1, "text": True, "value": "2", "ttl": 100},
        ],
    }


def test_listing_defaults_to_the_root_directory(tree):
    assert names(tree.api("children")) == ["a", "b"]
    assert names(tree.api("children", of="/")) == ["a", "b"]


def test_keys_starting_with_an_underscore_are_not_listed_but_can_be_opened(tree):
    tree.put("/_secret/of/etcd", "x")
    assert names(tree.api("children")) == ["a", "b"]
    assert names(tree.api("children", of="/_secret")) == ["of"]
    assert tree.api("key", path="/a/_hidden")["value"] == "h"


def test_listing_is_paginated_by_the_after_and_limit_parameters(page):
    for number in range(25):
        page.put(f"/d/{number:02}", "v")
    first = page.api("children", of="/d", limit=10)
    assert (names(first)[0], names(first)[-1], first["more"]) == ("00", "09", True)
    last = page.api("children", of="/d", after="19", limit=10)
    assert names(last) == ["20", "21", "22", "23", "24"]
    assert (last["more"], last["count"]) == (False, 25)


def test_v2_listing_filter_is_case_insensitive(page):
    for name in ("Alpha", "beta", "gamma-BET", "_beta"):
        page.put(f"/d/{name}", "v")
    found = page.api("children", of="/d", match="Bet")
    assert names(found) == ["beta", "gamma-BET"]
    assert found["count"] == 2


@pytest.mark.parametrize("options", [{}, {"after": "key-02999"}, {"match": "99"}])
def test_large_listing_is_consistent_despite_concurrent_writes(
    page, options, monkeypatch
):
    everything = [f"key-{number:05}" for number in range(6000)]
    for name in everything:
        page.put_now(f"/d/{name}", "v")
    query = "&".join(f"{name}={value}" for name, value in options.items())
    client = page.connect()
    monkeypatch.setattr("kvd.net.admission.scheduler._STEPS_AT_ONCE", 1)
    client.send(f"GET /ui/api/children?of=/d&{query} HTTP/1.1\r\nHost: k\r\n\r\n")
    assert client.output == b""  # still running
    page.put_now("/d/key-0", "new")
    page.delete_now("/d/key-00000")
    page.settle()
    (response,) = page.read(client.output)
    listing = json.loads(response.body)
    matching = [name for name in everything if options.get("match", "") in name]
    behind = [name for name in matching if name > options.get("after", "")]
    assert names(listing) == behind[:200]
    assert listing["count"] == len(matching)
    assert listing["more"] == (len(behind) > 200)


def test_listing_in_progress_is_unaffected_by_a_concurrent_delete(page, monkeypatch):
    for number in range(1500):
        page.put_now(f"/d/{number:04}-x", "v")
    client = page.connect()
    monkeypatch.setattr("kvd.net.admission.scheduler._STEPS_AT_ONCE", 1)
    client.send("GET /ui/api/children?of=/d&match=x HTTP/1.1\r\nHost: k\r\n\r\n")
    assert client.output == b""  # still running
    page.delete_now("/d/0000-x")
    page.settle()
    (response,) = page.read(client.output)
    assert names(json.loads(response.body))[0] == "0000-x"


@pytest.mark.parametrize("limit", ["201", "1000000"])
def test_listing_page_has_at_most_200_names(page, limit):
    for number in range(300):
        page.put_now(f"/d/{number}", "v")
    assert len(page.api("children", of="/d", limit=limit)["children"]) == 200


@pytest.mark.parametrize(
    ("path", "nearest"),
    [("/a/none", "/a"), ("/a/none/deeper", "/a"), ("/none", "/"), ("/b/below", "/")],
)
def test_missing_v2_path_reports_the_nearest_existing_directory(tree, path, nearest):
    for name, parameter in (("children", "of"), ("key", "path"), ("value", "path")):
        response = tree.request_api(name, **{parameter: path})
        assert response.status == 404
        result = json.loads(response.body)
        assert (result["code"], result["nearest"]) == ("not-found", nearest)


def test_listing_a_key_fails_with_not_a_directory(tree):
    response = tree.request_api("children", of="/b")
    assert response.status == 400
    assert json.loads(response.body)["code"] == "not-a-directory"


def test_key_endpoint_describes_a_v2_key(tree):
    result = tree.api("key", path="/a/two")
    assert [change["index"] for change in result.pop("changes")] == [2]
    assert result == {
        "path": "/a/two",
        "index": 6,
        "asked_majority": False,
        "dir": False,
        "created": 2,
        "modified": 2,
        "ttl": 100,
        "size": 1,
        "text": True,
        "value": "2",
        "changed": {"time": NOW_NS // 10**6, "action": "set"},
        "changes_since": None,
    }


def test_key_endpoint_describes_a_v2_directory(tree):
    result = tree.api("key", path="/a/")
    assert (result["path"], result["dir"], result["count"]) == ("/a", True, 4)
    assert "value" not in result


def test_quorum_parameter_makes_the_key_read_linearizable(tree):
    client = tree.connect()
    client.send("GET /ui/api/key?path=/b&quorum=true HTTP/1.1\r\nHost: k\r\n\r\n")
    assert client.output == b""
    tree.settle()
    (response,) = tree.read(client.output)
    assert json.loads(response.body)["asked_majority"] is True


def test_value_endpoint_downloads_the_full_value(tree):
    value = bytes(range(256)) * 1000
    tree.put("/a/bytes", value)
    response = tree.request_api("value", path="/a/bytes")
    assert response.body == value
    assert response["Content-Length"] == "256000"
    assert response["Content-Disposition"] == "attachment; filename*=UTF-8''bytes"
    assert tree.request_api("value", path="/a").status == 400


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (b"", {"size": 0, "text": True, "value": ""}),
        (b"\xff\x00", {"size": 2, "text": False, "head": "ff00"}),
        (b"caf\xe9", {"size": 4, "text": False, "head": "636166e9"}),
        (b"\x1b[31m", {"size": 5, "text": False, "head": "1b5b33316d"}),
        ("a\tb\r\n\u00e9\U0001f600".encode(), {"size": 11, "text": True}),
        (b"x" * (1 << 20), {"size": 1 << 20, "text": True, "value": "x" * (1 << 20)}),
        (
            b"x" * ((1 << 20) + 1),
            {"size": (1 << 20) + 1, "text": True, "head": "78" * 256},
        ),
    ],
    ids=["empty", "bytes", "latin-1", "controls", "text", "largest", "larger"],
)
def test_values_are_shown_as_text_or_as_a_hex_prefix(page, value, shown):
    page.put("/k", value)
    result = page.api("key", path="/k")
    assert shown.items() <= result.items()
    assert ("value" in result) != ("head" in result)
    (row,) = page.api("children")["children"]
    assert (row["size"], row["text"]) == (result["size"], result["text"])
    assert ("value" in row) == row["text"]


@pytest.mark.parametrize("offset", range(4))
def test_value_preview_is_cut_at_a_character_boundary(page, offset):
    text = "a" * offset + "\U0001f600" * 100
    page.put("/k", text)
    (row,) = page.api("children")["children"]
    assert row["value"] == text[:80]
    assert row["size"] == len(text.encode())


HOSTILE = [
    "<img src=x onerror=alert(1)>",
    "constructor",
    "a b+c&d=e?f#g%h",
    "\u202egnp.exe",
    "\x01\x7f\t",
    "n" * 4096,
    "\udcff\udc80",
    "\u2028",
    "%2F",
    "...",
]


@pytest.mark.parametrize("name", HOSTILE, ids=ascii)
def test_unusual_v2_key_names_round_trip(page, name):
    page.put(f"/d/{name}/k", "v")
    (row,) = page.api("children", of="/d")["children"]
    assert row == {"name": name, "dir": True, "count": 1}
    assert page.api("key", path=f"/d/{name}/k")["path"] == f"/d/{name}/k"


def test_deeply_nested_v2_keys_can_be_browsed(page):
    path = "/d" * 2000
    page.put(path, "v")
    assert page.api("key", path=path)["value"] == "v"
    assert page.api("children", of="/d/d/d")["children"] == [
        {"name": "d", "dir": True, "count": 1}
    ]


def test_current_user_endpoint_reports_the_title_and_ui_mode():
    page = UiPort(ui_title="orders, <production>", ui="edit")
    result = page.api("me")
    assert (result["title"], result["ui"]) == ("orders, <production>", "edit")
    assert result["member"] == Config().name
    assert result["time"] == NOW_NS // 10**6
    assert (result["user"], result["by"], result["root"]) == ("", "nobody", True)
    assert result["read"] == ["/*"]
    assert result["roots"] == ["v2", "v3"]
