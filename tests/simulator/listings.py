"""Checks that all members list the same changes, with the same stamps."""

from collections.abc import Sequence

from kvd.store.mvcc.change_list import ListedChange
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.records import key_of, mod_revision_of
from kvd.store.protobuf.messages import ListChangesRequest
from kvd.store.state_machine import run_to_completion
from tests.simulator.invariants import Violated
from tests.simulator.v3_history import V3History

PAGE_CHANGES = 7  # Few enough for pages to end inside revisions.


def check_listings(stores: Sequence[V3], history: V3History) -> None:
    """
    Compare the listings of members that have the same compacted revision.

    They have freed different parts of their history, and loaded different snapshots.

    :raises Violated: two listings differ, or one contradicts the history.
    """
    revision = min(store.revision for store in stores)
    everything = _agreed_listing(stores, b"\0", b"\0", revision)
    oldest = max(stores[0].compacted_revision + 1, history.first)
    expected = [
        change
        for changed_at, changes in reversed(history.changes.items())
        for change in changes
        if oldest <= changed_at <= revision
    ]
    changes = [listed.change for listed in everything]
    if [it for it in changes if mod_revision_of(it) >= oldest] != expected:
        raise Violated("v3: a listing contradicts the history")
    # Only the listing of a single key has the version that survived the compaction.
    live, _ = stores[0].reader.scan((b"", None), 1000)
    for key in sorted({*live, *map(key_of, changes)}):
        _agreed_listing(stores, key, b"", revision)


def _agreed_listing(
    stores: Sequence[V3], key: bytes, range_end: bytes, revision: int
) -> list[ListedChange]:
    first, *others = [_listing(store, key, range_end, revision) for store in stores]
    if any(other != first for other in others):
        raise Violated(f"members differ in their listings of {key!r}")
    return first


def _listing(
    store: V3, key: bytes, range_end: bytes, revision: int
) -> list[ListedChange]:
    request = ListChangesRequest(
        key=key,
        range_end=range_end,
        max_revision=revision,
        limit=PAGE_CHANGES,
        prev_kv=True,
    )
    changes: list[ListedChange] = []
    while request.max_revision:
        page = run_to_completion(store.reader.list_changes(request, 0))
        changes += page.changes
        request.max_revision, request.skip = page.next_revision, page.next_skip
    return changes
