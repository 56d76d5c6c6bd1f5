"""The contract that every object store must satisfy."""

import pytest

from kvd.errors import ArchiveCorrupt


def check_store_contract(store):
    assert store.list_directories() == store.list_objects("a") == []
    for directory, name in (("a", "1"), ("a", "2"), ("ab", "3")):
        store.put(directory, name, name.encode())
    assert sorted(store.list_directories()) == ["a", "ab"]
    assert store.list_objects("a") == ["1", "2"]
    assert store.list_objects("a", limit=1) == ["1"]
    assert store.list_objects("a", after="1") == store.list_objects("a", "10") == ["2"]
    assert store.list_objects("a", after="2") == []
    assert store.get("a", "2") == b"2"
    store.delete("a", [])
    store.delete("a", ["1", "2", "missing"])
    assert store.list_objects("a") == []
    assert store.list_objects("ab") == ["3"]
    with pytest.raises(ArchiveCorrupt, match="2 is missing"):
        store.get("a", "2")
