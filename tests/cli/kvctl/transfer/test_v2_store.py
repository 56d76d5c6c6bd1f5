"""The records made of a tree."""

from __future__ import annotations

from kvd.cli.kvctl.transfer.blocking_clients import (
    iterate_blocking,
    make_blocking_clients,
)
from kvd.cli.kvctl.transfer.v2_store import V2Store
from kvd.client import Node
from tests.cli.kvctl import fake_transport
from tests.cli.kvctl.transfer.fake_store import v2_record

NOT_FOUND = (404, {"errorCode": 100, "message": "Key not found", "index": 7})


def leaf(key, value="v", *, ttl=None):
    return Node(key, value, expiration=ttl and "2030", ttl=ttl)


def folder(key, *nodes, ttl=None):
    end = None if ttl is None else "2030"
    return Node(key, dir=True, nodes=nodes, expiration=end, ttl=ttl)


def root(*nodes):
    return folder("/", *nodes)


def store_of(*answers, **options):
    """A store whose cluster gives these answers, and the requests for them."""
    context = fake_transport.context_of("export -", *answers)
    return V2Store(
        make_blocking_clients(context.cluster), implied=False, **options
    ), context.transport.asked


def exported(top):
    store, _ = store_of()
    return list(iterate_blocking(store.records(top=top)))


def in_pieces(*answers):
    """The keys of a tree that is read a directory at a time, and the requests."""
    nodes = [
        each if isinstance(each, tuple) else {"action": "get", "node": each}
        for each in answers
    ]
    store, asked = store_of(*nodes, piecewise=True)
    records = list(iterate_blocking(store.records()))
    return records, [target.partition("?")[0] for _, target, _ in asked]


def test_keys_come_in_order_and_directories_with_what_is_in_them():
    tree = root(folder("/a", leaf("/a/1"), folder("/a/2", leaf("/a/2/x"))), leaf("/b"))
    assert [each.key for each in exported(tree)] == [b"/a/1", b"/a/2/x", b"/b"]


def test_an_empty_directory_and_one_that_expires_are_records():
    tree = root(folder("/empty"), folder("/short", leaf("/short/x"), ttl=5))
    assert exported(tree) == [
        v2_record("/empty"),
        v2_record("/short", ttl=5),
        v2_record("/short/x", b"v"),
    ]
    assert exported(root(folder("/last"))) == [v2_record("/last")]


def test_the_root_is_no_record():
    assert exported(root()) == []


def test_one_key_is_one_record():
    assert exported(leaf("/a/b", "1", ttl=3)) == [v2_record("/a/b", b"1", ttl=3)]


def test_an_empty_value_is_a_value():
    assert exported(leaf("/a", "")) == [v2_record("/a", b"")]


def test_what_is_overdue_is_left_out_with_all_below_it():
    tree = root(
        Node("/late", "v", expiration="2030", ttl=0),
        leaf("/later", ttl=-1),
        folder("/gone", leaf("/gone/x"), ttl=0),
        leaf("/here"),
    )
    assert [each.key for each in exported(tree)] == [b"/here"]


def test_replaced_characters_make_a_record_lossy():
    tree = root(leaf("/a", "x\ufffd"), leaf("/c"), leaf("/\ufffd"), folder("/\ufffdd"))
    assert [each.lossy for each in exported(tree)] == [True, False, True, True]


def test_a_deep_tree_needs_no_stack():
    node = leaf("/x" * 2001)
    for depth in range(2000, 0, -1):
        node = folder("/x" * depth, node)
    assert len(exported(node)) == 1


def test_what_is_no_character_is_shown_as_none():
    (record,) = exported(leaf("/a\udcff", "x\ud800"))
    assert record == v2_record("/a\ufffd", "x\ufffd".encode(), lossy=True)


def test_piece_by_piece_each_directory_is_asked_for_once():
    found, asked = in_pieces(
        {
            "dir": True,
            "nodes": [{"key": "/a", "dir": True}, {"key": "/e", "dir": True}],
        },
        {"key": "/a", "dir": True, "nodes": [{"key": "/a/2", "dir": True}]},
        {"key": "/a/2", "dir": True, "nodes": [{"key": "/a/2/x", "value": "1"}]},
        {"key": "/e", "dir": True},
    )
    assert found == [v2_record("/a/2/x", b"1"), v2_record("/e")]
    assert asked == ["/v2/keys/", "/v2/keys/a", "/v2/keys/a/2", "/v2/keys/e"]


def test_piece_by_piece_a_directory_may_be_gone_or_have_become_a_key():
    found, _ = in_pieces(
        {
            "dir": True,
            "nodes": [{"key": "/a", "dir": True}, {"key": "/b", "dir": True}],
        },
        NOT_FOUND,
        {"key": "/b", "value": "now"},
    )
    assert found == [v2_record("/b", b"now")]


def test_a_directory_whose_name_cannot_be_asked_for_is_lossy():
    found, _ = in_pieces(
        {"dir": True, "nodes": [{"key": "/a\ufffd", "dir": True}]}, NOT_FOUND
    )
    assert found == [v2_record("/a\ufffd", lossy=True)]
