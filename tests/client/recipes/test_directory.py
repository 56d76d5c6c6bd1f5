"""Tests that ``DirectoryView`` tracks a directory's keys through each change."""

import pytest
from twisted.internet.defer import Deferred

from kvd.client import Closed
from kvd.client.recipes.directory import DirectoryView
from tests.client.cluster import A, FakeCluster, error_body, event, result


@pytest.fixture
def cluster():
    return FakeCluster()


def respond_with_listing(cluster, *nodes, index=10):
    node = {"key": "/d", "dir": True, "nodes": list(nodes)}
    cluster.last.reply_with(200, {"action": "get", "node": node}, Etcd_Index=index)


def key(name, **more):
    return {"key": f"/d/{name}", "value": "v", "modifiedIndex": 3, **more}


def loaded_view(cluster, *, deep=True):
    view = DirectoryView(cluster.client(A), "/d", deep=deep)
    beginning = Deferred.fromCoroutine(view.load())
    target = (
        "/v2/keys/d?recursive=true&quorum=true" if deep else "/v2/keys/d?quorum=true"
    )
    assert cluster.last.target == target
    inner = {"key": "/d/in", "dir": True, "nodes": [key("in/x"), key("in/y")]}
    respond_with_listing(cluster, key("a"), inner if deep else {**inner, "nodes": []})
    assert result(beginning) is None
    return view


def send_change(cluster, view, document, status=200):
    changing = view.next_change()
    cluster.last.reply_with(status, document)
    return changing


def test_view_loads_the_directory_and_applies_later_changes(cluster):
    view = loaded_view(cluster)
    assert set(view.nodes) == {"/d/a", "/d/in/x", "/d/in/y"}
    result(send_change(cluster, view, event("create", "/d/in/z", index=11)))
    assert cluster.last.target == "/v2/keys/d?wait=true&waitIndex=11&recursive=true"
    result(send_change(cluster, view, event("delete", "/d/in/x", None, 12)))
    assert set(view.nodes) == {"/d/a", "/d/in/y", "/d/in/z"}


@pytest.mark.parametrize(
    ("gone", "left"), [("/d/in", {"/d/a"}), ("/d", set()), ("/", set())]
)
def test_deleting_a_directory_removes_its_keys_from_the_view(cluster, gone, left):
    view = loaded_view(cluster)
    result(send_change(cluster, view, event("delete", gone, None, 11, dir=True)))
    assert set(view.nodes) == left


@pytest.mark.parametrize("name", ["/d", "/d/in"])
def test_updating_a_directory_ttl_keeps_its_keys_in_the_view(cluster, name):
    view = loaded_view(cluster)
    result(send_change(cluster, view, event("update", name, None, 11, dir=True)))
    assert set(view.nodes) == {"/d/a", "/d/in/x", "/d/in/y"}


def test_key_replaced_by_a_directory_is_removed_from_the_view(cluster):
    view = loaded_view(cluster)
    result(send_change(cluster, view, event("set", "/d/a", None, 11, dir=True)))
    assert set(view.nodes) == {"/d/in/x", "/d/in/y"}


def test_non_recursive_view_tracks_only_direct_children(cluster):
    view = loaded_view(cluster, deep=False)
    result(send_change(cluster, view, event("create", "/d/in/z", index=11)))
    result(send_change(cluster, view, event("create", "/d/b", index=12)))
    assert set(view.nodes) == {"/d/a", "/d/b"}
    changing = send_change(cluster, view, error_body(401, index=2000), 400)
    inner = {"key": "/d/in", "dir": True, "nodes": [key("in/x")]}
    respond_with_listing(cluster, key("c"), inner, index=2000)
    result(changing)
    assert set(view.nodes) == {"/d/c"}


def test_waiting_for_a_change_before_the_view_is_loaded_raises_runtime_error(cluster):
    with pytest.raises(RuntimeError, match="not been started"):
        DirectoryView(cluster.client(A), "/d").next_change()


def test_closing_the_directory_view_fails_a_pending_wait_for_a_change(cluster):
    view = loaded_view(cluster)
    changing = view.next_change()
    view.close()
    with pytest.raises(Closed):
        result(changing)
