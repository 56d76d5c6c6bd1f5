"""Reads entries from the WAL for a lagging follower, unless a snapshot is cheaper."""

from typing import Final

from twisted.logger import Logger

from kvd.errors import StorageError
from kvd.raft.messages import Entry, WalRead
from kvd.replica.node.context import NodeContext

_log: Final = Logger(__name__)


async def read_for_follower(
    context: NodeContext, read: WalRead, snapshot_bytes: int
) -> list[Entry]:
    """
    Return the next entries for a follower, or none if it should receive a snapshot.

    The follower needs the entries after the newest snapshot in either case, so only
    the earlier ones are weighed against the snapshot.

    :param snapshot_bytes: the size of the newest snapshot.
    """
    persistence, snapshot = context.persistence, context.raft.snapshot
    if snapshot is not None and read.first <= snapshot.index:
        size = await persistence.measure_entries(read.first, snapshot.index)
        # If a snapshot was outdated on arrival, the next one would be too. The link is
        # then the bottleneck, so only bytes count.
        count = 0 if read.follows_snapshot else snapshot.index - read.first + 1
        if size + count * context.settings.entry_cost_bytes > snapshot_bytes:
            return []
    try:
        return await persistence.read_entries(read.first, read.last)
    except StorageError as error:
        _log.error(
            "cannot read the WAL for member {member_id:x}, which will receive a "
            "snapshot instead; check the disk: {error}",
            member_id=read.member_id,
            error=error,
        )
        return []
