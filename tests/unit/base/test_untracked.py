"""Containers that are hidden from the garbage collector behave like any others."""

import copy
import gc
import pickle
import sys
from collections import deque

import pytest

from kvd.base.sorted_map import SortedMap
from kvd.base.untracked import untracked
from kvd.store.mvcc.leases import Lease, LeaseOwner
from kvd.store.v2.tree import Directory, DirectoryChain


def directory_of(item):
    directory = Directory(created=1, modified=1, epoch=0)
    directory.put("a", item)
    return directory


def sorted_map_of(item):
    mapping = SortedMap()
    mapping.put(1, item)
    return mapping


def lease_of(item):
    lease = Lease(5, owner=LeaseOwner("root", 1))
    lease.keys.put(item, None)
    return lease


BUILTINS = {
    "list": lambda item: [item, []],
    "tuple": lambda item: (item, []),
    "dict": lambda item: {1: item, 2: []},
    "deque": lambda item: deque([item, []]),
}
CONTAINERS = BUILTINS | {
    "directory": directory_of,
    "chain": lambda item: DirectoryChain("a/b", 0, 1, directory_of(item)),
    "sorted map": sorted_map_of,
    "lease": lease_of,
}


@pytest.mark.parametrize("kind", CONTAINERS)
def test_untracked_container_survives_collections_and_is_freed_with_its_items(kind):
    item = bytes(100)
    references = sys.getrefcount(item)
    container = CONTAINERS[kind](item)
    assert untracked(untracked(container)) is container
    gc.collect()
    assert not gc.is_tracked(container)
    assert sys.getrefcount(item) > references
    del container
    assert sys.getrefcount(item) == references


@pytest.mark.parametrize("kind", BUILTINS)
@pytest.mark.parametrize(
    "duplicate",
    [copy.copy, copy.deepcopy, lambda it: pickle.loads(pickle.dumps(it))],
    ids=["copy", "deepcopy", "pickle"],
)
def test_copy_of_an_untracked_container_outlives_it(kind, duplicate):
    copied = duplicate(untracked(BUILTINS[kind](b"item")))
    gc.collect()
    assert copied == BUILTINS[kind](b"item")


@pytest.mark.parametrize("value", [None, 1, "text", b"bytes", bytearray(1), ()])
def test_objects_that_are_never_tracked_are_accepted(value):
    assert untracked(value) is value


def test_freeing_a_very_deep_untracked_tree_does_not_overflow_the_stack():
    item = bytes(100)
    references = sys.getrefcount(item)
    tree = directory_of(item)
    for _ in range(50_000):
        tree = directory_of(tree)
    del tree
    assert sys.getrefcount(item) == references
