"""ChangeMap, which stores one revision's changes in dicts of bounded size."""

import pytest

from kvd.store.mvcc import change_log
from kvd.store.mvcc.change_log import ChangeMap

pytestmark = pytest.mark.source_only("patches compiled code")


@pytest.fixture
def changes(monkeypatch):
    """A map of seven changes, with at most three per dict."""
    monkeypatch.setattr(change_log, "_PART_MAX", 3)
    changes = ChangeMap()
    for number in range(7):
        changes[b"%d" % number] = b"change %d" % number
    return changes


def test_changes_in_a_large_revision_are_found_by_key_and_keep_their_order(changes):
    assert len(changes) == 7
    assert repr(changes) == "ChangeMap(7 changes)"
    assert [len(part) for part in changes._parts()] == [3, 3, 1]
    assert list(changes.items()) == [(b"%d" % n, b"change %d" % n) for n in range(7)]
    assert list(changes.values()) == [changes[b"%d" % n] for n in range(7)]
    assert b"6" in changes
    assert b"7" not in changes
    assert changes.get(b"7") is None
    with pytest.raises(KeyError):
        changes[b"7"]


def test_changes_of_a_revision_are_freed_a_few_at_a_time(changes):
    changes.free(2)  # Frees from at most one dict.
    assert len(changes) == 6
    for _ in range(6):
        assert changes
        changes.free(1)
    assert not changes
    changes.free(1)
    assert len(changes) == 0
