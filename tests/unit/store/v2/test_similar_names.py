"""
A directory's subtree does not include the siblings whose names start with its own.

The store finds subtrees by string prefix in sorted paths. A sibling such as ``/d-1``
sorts between ``/d`` and ``/d/``, and one such as ``/d1`` directly after the subtree.
"""

import pytest

from tests.unit.store.v2.conftest import NOW

pytestmark = pytest.mark.parametrize("sibling", ["/d-1", "/d1"])


@pytest.fixture(params=["delete", "expire"])
def remove_directory(request, subject):
    """Create ``/d``, and return a function that removes it."""
    subject.set("/d", dir=True, expiration_ns=NOW + 1)
    if request.param == "delete":
        return lambda: subject.delete("/d", recursive=True)
    return lambda: subject.sync(NOW + 1)


def test_removing_a_directory_drops_only_the_ttls_of_its_own_subtree(
    subject, remove_directory, sibling
):
    inside = ["/d/lock", "/d/sub/lock"]
    outside = [sibling, f"{sibling}/lock", f"{sibling}/sub/lock"]
    subject.set(sibling, dir=True, expiration_ns=NOW + 3)
    for path in inside + outside[1:]:
        subject.set(path, expiration_ns=NOW + 2)
    remove_directory()
    for path in inside:
        subject.set(path, "permanent")
    assert sorted(event.node.key for event in subject.sync(NOW + 3)) == outside
    assert subject.keys() == ["/d", "/d/lock", "/d/sub", "/d/sub/lock"]


def test_ttl_can_be_refreshed_after_a_similar_directory_was_removed(
    subject, remove_directory, sibling
):
    lock = f"{sibling}/lock"
    subject.set(lock, expiration_ns=NOW + 2)
    remove_directory()
    subject.update(lock, refresh=True, expiration_ns=NOW + 3)
    assert subject.sync(NOW + 2) == ()
    assert [event.node.key for event in subject.sync(NOW + 3)] == [lock]


def test_removing_a_directory_notifies_only_the_watchers_of_its_own_subtree(
    subject, remove_directory, sibling
):
    paths = ["/d/key", "/d/sub/key", f"{sibling}/key"]
    for path in paths:
        subject.set(path)
    seen = {path: subject.watch(path) for path in [*paths, sibling]}
    remove_directory()
    assert [path for path, events in seen.items() if events] == paths[:2]


@pytest.mark.parametrize("is_from_history", [False, True])
def test_recursive_watch_ignores_a_directory_with_a_similar_name(
    subject, sibling, is_from_history
):
    seen = None if is_from_history else subject.watch("/d", recursive=True)
    subject.set(f"{sibling}/key")
    subject.set("/d/key")
    if is_from_history:
        seen = subject.watch("/d", recursive=True, since=1)
    assert seen.steps() == [("set", "/d/key", 2)]
