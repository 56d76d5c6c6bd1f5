"""Builds the timelines of a backup archive."""

from kvd.features.backup.archive.claims import DIRECTORY
from kvd.features.backup.archive.timelines import (
    BaseSnapshotWriter,
    Position,
    upload_log_entries,
)
from tests.unit.features.backup.archive.replay_helpers import CLAIM, SECOND


def at(second, index=None, claim=CLAIM.id):
    index, time_ns = second if index is None else index, (second + 1) * SECOND
    return Position(index, second * 1000, 1, index, 0, time_ns, time_ns - 1, claim)


def add_timeline(store, positions, *, cluster_id=1, has_base=True):
    store.put(DIRECTORY, CLAIM.name, b"")
    base = BaseSnapshotWriter(store, positions[0], cluster_id=cluster_id, nonce=0)
    if has_base:
        base.write([b"snapshot"])
        base.finish()
    link = base.link
    for position in positions[1:]:
        link = upload_log_entries(store, base.timeline, link, (), position)
    return base.timeline
