"""
Raises the revision of a sole voter that starts on a copy of its data directory.

A copy that ``tar`` has put back may lack writes, and a sole voter has no peer that
could say so. It would issue revisions, and thus fencing tokens, for a second time. A
complete move to another disk looks the same, so the member does not refuse to start.
It keeps its membership, its directory ID and its claim on the backup archive. The
archive recognizes an outdated copy by itself.
"""

from __future__ import annotations

from typing import Final

from twisted.logger import Logger

from kvd.bootstrap.disaster_recovery.force import (
    commit_without_vote,
    encode_bumps,
    log_revision_bump,
    read_high_water_mark,
)
from kvd.bootstrap.disaster_recovery.forced_log import revision_bump_requests
from kvd.bootstrap.identity import InitialLog
from kvd.config import Config
from kvd.replica.apply.revision_bump import keeping_archive
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.open import OpenedStorage
from kvd.store.membership.feature_level import BUMP_OF_A_COPY, REVISION_BUMP
from kvd.store.membership.machine import ClusterMachine

_log: Final = Logger(__name__)


def can_bump_alone(identity: Identity, cluster: ClusterMachine) -> bool:
    """Return whether a member can commit a revision bump without any other's vote."""
    voters = [record.member_id for record in cluster.members() if not record.learner]
    return voters == [identity.member_id] and cluster.feature_level >= REVISION_BUMP


async def raise_revision_of_copy(
    opened: OpenedStorage,
    identity: Identity,
    cluster: ClusterMachine,
    config: Config,
    *,
    time_ns: int,
) -> InitialLog:
    """
    Commit a revision bump, for a member that :func:`can_bump_alone`.

    :raises ConfigError: the bump depends on ``time_ns``, which is implausible.
    """
    mark = read_high_water_mark(opened.recovered, config)
    bodies = encode_bumps(mark, cluster, time_ns)
    if cluster.feature_level >= BUMP_OF_A_COPY:  # A learner can hold the level back.
        bodies = [keeping_archive(body) for body in bodies]
    requests = revision_bump_requests(cluster, bodies, time_ns)
    log = await commit_without_vote(opened, identity, (), requests, time_ns)
    _log.warn(
        "data-dir: these files are a copy, which may lack the latest writes "
        "(docs/operations/changing-a-cluster.rst, Moving the data directory)"
    )
    log_revision_bump(is_bumped=True)
    return log
