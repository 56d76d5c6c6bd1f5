"""Tests for converting a v2 tree to export records."""

from __future__ import annotations

from kvd.cli.kvctl.move.keyspaces import V2Keyspace
from kvd.cli.kvctl.node import V2Node
from tests.cli.kvctl import fake_transport
from tests.cli.kvctl.move.fake_store import v2_record

NOT_FOUND = (404, {"errorCode": 100, "message": "Key not found", "index": 7})


def leaf(key, value="v", *, ttl=None):
    return V2Node(key, False, value, None, expiration=ttl and "2030", ttl=ttl)


def directory(key, *nodes, ttl=None):
    end = None if ttl is None else "2030"
    return V2Node(key, True, "", nodes, expiration=end, ttl=ttl)


def root(*nodes):
    return directory("", *nodes)


def make_store(*responses):
    """
    Return a store with scripted responses, and the list that records its requests.
    """
    context = fake_transport.make_context("export -", *responses)
    return V2Keyspace(context.cluster), context.transport.sent


def export_records(top):
    store, _ = make_store()
    return list(store.walk(top, piecewise=False))


def read_piecewise(*responses):
    """
    Read a tree one directory at a time, and return the records and requested paths.
    """
    nodes = [
        item if isinstance(item, tuple) else {"action": "get", "node": item}
        for item in responses
    ]
    store, requested = make_store(*nodes)
    records = list(store.export("/", piecewise=True)[1])
    return records, [target.partition("?")[0] for _, target, _ in requested]


def test_export_lists_keys_in_order_and_omits_directories_that_contain_keys():
    tree = root(
        directory("/a", leaf("/a/1"), directory("/a/2", leaf("/a/2/x"))), leaf("/b")
    )
    assert [item.key for item in export_records(tree)] == [b"/a/1", b"/a/2/x", b"/b"]


def test_empty_and_expiring_directories_are_exported():
    tree = root(directory("/empty"), directory("/short", leaf("/short/x"), ttl=5))
    assert export_records(tree) == [
        v2_record("/empty"),
        v2_record("/short", ttl=5),
        v2_record("/short/x", b"v"),
    ]
    assert export_records(root(directory("/last"))) == [v2_record("/last")]


def test_root_directory_is_not_exported():
    assert export_records(root()) == []


def test_single_key_is_exported_as_one_record():
    assert export_records(leaf("/a/b", "1", ttl=3)) == [v2_record("/a/b", b"1", ttl=3)]


def test_empty_value_is_exported():
    assert export_records(leaf("/a", "")) == [v2_record("/a", b"")]


def test_expired_nodes_and_their_descendants_are_skipped():
    tree = root(
        V2Node("/late", False, "v", None, expiration="2030", ttl=0),
        leaf("/later", ttl=-1),
        directory("/gone", leaf("/gone/x"), ttl=0),
        leaf("/here"),
    )
    assert [item.key for item in export_records(tree)] == [b"/here"]


def test_record_is_marked_lossy_if_it_contains_unicode_replacement_characters():
    tree = root(
        leaf("/a", "x\ufffd"), leaf("/c"), leaf("/\ufffd"), directory("/\ufffdd")
    )
    assert [item.lossy for item in export_records(tree)] == [True, False, True, True]


def test_deep_tree_is_exported_without_recursion():
    node = leaf("/x" * 2001)
    for depth in range(2000, 0, -1):
        node = directory("/x" * depth, node)
    assert len(export_records(node)) == 1


def test_lone_surrogates_are_exported_as_replacement_characters():
    (record,) = export_records(leaf("/a\udcff", "x\ud800"))
    assert record == v2_record("/a\ufffd", "x\ufffd".encode(), lossy=True)


def test_non_recursive_export_requests_each_directory_once():
    found, requested = read_piecewise(
        {
            "dir": True,
            "nodes": [{"key": "/a", "dir": True}, {"key": "/e", "dir": True}],
        },
        {"key": "/a", "dir": True, "nodes": [{"key": "/a/2", "dir": True}]},
        {"key": "/a/2", "dir": True, "nodes": [{"key": "/a/2/x", "value": "1"}]},
        {"key": "/e", "dir": True},
    )
    assert found == [v2_record("/a/2/x", b"1"), v2_record("/e")]
    assert requested == ["/v2/keys/", "/v2/keys/a", "/v2/keys/a/2", "/v2/keys/e"]


def test_non_recursive_export_tolerates_a_deleted_or_replaced_directory():
    found, _ = read_piecewise(
        {
            "dir": True,
            "nodes": [{"key": "/a", "dir": True}, {"key": "/b", "dir": True}],
        },
        NOT_FOUND,
        {"key": "/b", "value": "now"},
    )
    assert found == [v2_record("/b", b"now")]


def test_directory_with_a_non_utf8_name_is_exported_as_lossy_if_it_cannot_be_read():
    found, _ = read_piecewise(
        {"dir": True, "nodes": [{"key": "/a\ufffd", "dir": True}]}, NOT_FOUND
    )
    assert found == [v2_record("/a\ufffd", lossy=True)]
