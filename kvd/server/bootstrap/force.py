"""Implements ``force-new-cluster``, which makes one member's data a new cluster."""

from __future__ import annotations

from typing import Final

from twisted.logger import Logger

from kvd.config import Config
from kvd.errors import ConfigError, StorageError
from kvd.raft.dispatch import TERM_FIRST_MAX
from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.replica.apply.request import Request
from kvd.replica.apply.revision_bump import encode_bump
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.open import OpenedStorage
from kvd.server.bootstrap.directories import storage_settings
from kvd.server.bootstrap.forced_log import (
    build_committed_entries,
    changes_to_single_member,
    replay_membership,
    restore_membership,
    revision_bump_requests,
)
from kvd.server.bootstrap.identity import InitialLog
from kvd.store.membership.feature_level import NEWEST, REVISION_BUMP
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord
from kvd.store.v2.expiry import EARLIEST_NS

FORCED_MARKER: Final = "force-new-cluster"
"""
The marker that a start with ``force-new-cluster`` stores in the data directory. The
next start without that option removes it.
"""

# force-new-cluster normally raises the revision to the current time in microseconds. If
# the revision is already higher than that, it is raised by this amount instead.
_FALLBACK_INCREMENT: Final = 1_000_000_000
# The latest plausible time (the year 2112). force-new-cluster sets the revision to the
# time in microseconds, which must stay below 2**53 to be exact as a JSON number.
_CLOCK_MICROSECONDS_MAX: Final = 1 << 52
_READ_BYTES: Final = 1 << 20
_BACKUP_ADVICE: Final = (
    "; back up its data directory with kvd backup and start from the backup instead "
    "(docs/backup.rst, Making a backup)"
)
_log = Logger()


def describe_unrestored_backup(config: Config, member: Identity) -> str:
    """Return the error for starting from a backup without ``force-new-cluster``."""
    return (
        f"data-dir {storage_settings(config).data_dir}: this is a backup of member "
        f"{member.member_id:x} of cluster {member.cluster_id:x} and cannot rejoin "
        "that cluster; to restore it, start it once with --force-new-cluster "
        "(docs/backup.rst, Restoring a cluster)"
    )


async def force_new_cluster(
    opened: OpenedStorage,
    identity: Identity,
    config: Config,
    *,
    time_ns: int,
    feature_level_max: int = NEWEST,
) -> InitialLog:
    """
    Make this member the only member of its cluster, and bump the revisions.

    All log changes are written in one WAL append, so a power failure at any point is
    safe. Uncommitted entries are kept, because some may have been acknowledged and no
    other member is left to say which.

    If the other members keep running, both clusters have the same cluster ID. This
    member therefore gets a new directory ID, so that it rejects members that the other
    cluster adds later. Otherwise it could follow their leader and be counted as storing
    entries that it does not have.

    :param time_ns: the wall clock, in nanoseconds since the epoch.
    :param feature_level_max: the highest feature level that this member supports.
    :raises ConfigError: this member was removed, or its term is implausibly high.
    :raises UpgradeRequired: the cluster's feature level is higher. Nothing was written.
    """
    recovered = opened.recovered
    if recovered.hard_state.term > TERM_FIRST_MAX:
        raise ConfigError(
            "force-new-cluster: this member's Raft term "
            f"({recovered.hard_state.term}) is "
            f"implausibly high, so no other member could ever join it{_BACKUP_ADVICE}"
        )
    cluster = await read_membership(opened, feature_level_max)
    if identity.member_id in cluster.removed:
        raise ConfigError(
            f"force-new-cluster: member {identity.member_id:x} was removed from its "
            f"cluster, and its ID cannot be reused{_BACKUP_ADVICE}"
        )
    own = MemberRecord(
        identity.member_id, config.name, config.initial_advertise_peer_urls, ()
    )
    # Names for log messages. An initial member that never started has an empty name, so
    # take this member's name from the configuration.
    names = {record.member_id: record.name for record in cluster.members()}
    names[identity.member_id] = config.name
    changes = changes_to_single_member(cluster, own)
    requests = _revision_bump_requests(cluster, config.bump_revision, time_ns)
    hard_state, entries = recovered.hard_state, recovered.entries
    snapshot_index = recovered.snapshot.index if recovered.snapshot is not None else 0
    last_index = entries[-1].index if entries else snapshot_index
    # Commit the log even if there is nothing to append. It may already contain the
    # other members' removals, which could not be committed without their votes.
    if changes or requests or hard_state.commit < last_index:
        hard_state, added = build_committed_entries(
            changes,
            requests,
            last_index=last_index,
            member_id=identity.member_id,
            term=hard_state.term,
        )
        await opened.persistence.save(hard_state, added, None)
        entries += added
    if recovered.backup_of is not None:
        await opened.persistence.clear_backup_marker()
    await opened.persistence.reset_directory_identity()
    await opened.persistence.record_discovery_registration(FORCED_MARKER)
    _log_revision_bump(bool(requests))
    _log_new_membership(recovered.backup_of, changes, names, cluster)
    return InitialLog(
        hard_state=hard_state, snapshot=recovered.snapshot, entries=entries
    )


async def read_membership(
    opened: OpenedStorage, feature_level_max: int
) -> ClusterMachine:
    """
    Return the cluster membership after all log entries, committed or not.

    :raises UpgradeRequired: the cluster's feature level is above ``feature_level_max``.
    """
    cluster = ClusterMachine(feature_level_max=feature_level_max)
    if opened.recovered.snapshot is not None:
        await _restore_membership(opened, cluster)
    replay_membership(cluster, opened.recovered.entries)
    return cluster


def _revision_bump_requests(
    cluster: ClusterMachine, increment: int | None, time_ns: int
) -> list[Request]:
    """
    Return the Raft requests that raise the revisions as ``bump-revision`` specifies.

    :raises ConfigError: the option is ``auto`` and the wall clock's time is not
        plausible.
    """
    if increment == 0 or cluster.feature_level_max < REVISION_BUMP:
        return []
    minimum = 0
    if increment is None:
        minimum, increment = time_ns // 1000, _FALLBACK_INCREMENT
        if time_ns < EARLIEST_NS or minimum > _CLOCK_MICROSECONDS_MAX:
            raise ConfigError(
                "force-new-cluster: the system clock is not set correctly, and the new "
                "revision is derived from it; set the clock, or pass --bump-revision "
                "with the number of revisions to skip"
            )
    body = encode_bump(minimum=minimum, increment=increment)
    return revision_bump_requests(cluster, body, time_ns)


def _log_revision_bump(is_bumped: bool) -> None:
    if is_bumped:
        _log.info(
            "force-new-cluster: raising the v3 revision and the v2 index; older ones "
            "count as compacted, so watchers will relist"
        )
    else:
        _log.warn(
            "force-new-cluster: revisions are not raised; restart any client that has "
            "seen a later revision, and reset stored fencing tokens"
        )


async def _restore_membership(opened: OpenedStorage, cluster: ClusterMachine) -> None:
    """Load the membership from the snapshot, reading no more of it than needed."""
    reader = await opened.persistence.open_snapshot()
    content = b""
    try:
        while not restore_membership(cluster, content):
            chunk = await reader.read(_READ_BYTES)
            if not chunk:
                raise StorageError("the snapshot contains no cluster membership")
            content += chunk
    finally:
        reader.close()


def _log_new_membership(
    backup_of: Identity | None,
    changes: tuple[ConfigChange, ...],
    names: dict[int, str],
    cluster: ClusterMachine,
) -> None:
    if backup_of is not None:
        _log.warn(
            "force-new-cluster: started a new cluster from the backup of member "
            "{member_id:x} of cluster {cluster_id:x}",
            member_id=backup_of.member_id,
            cluster_id=backup_of.cluster_id,
        )
    for change in changes:
        if change.kind is ConfigChangeKind.REMOVE:
            _log.warn(
                "force-new-cluster: removed member {name}{member_id:x}; stop that "
                "member and move its data directory aside",
                name=f"{name} " if (name := names[change.member_id]) else "",
                member_id=change.member_id,
            )
    (record,) = cluster.members()
    _log.warn(
        "force-new-cluster: the only member is now {name} (ID {member_id:x}) at "
        "{urls}; omit force-new-cluster from future starts, and add the other members "
        "again (docs/backup.rst, Restoring a cluster)",
        name=names[record.member_id],
        member_id=record.member_id,
        urls=",".join(record.peer_urls),
    )
