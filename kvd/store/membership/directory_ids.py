"""
The ids of data folders, which show whether a member has lost its disk.

A data folder has an id of 64 bits, drawn at random when a member begins in it. The members
know each other's: from the founding on, and from what each member publishes of itself.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from kvd.store.membership.feature_level import FIRST
from kvd.store.membership.machine import ClusterMachine

UNKNOWN = 0


@attrs.frozen
class InitialMembers:
    """
    The founders of a cluster, as one of them knows them.

    :ivar directory_ids: ids of their data folders, by member id; ``UNKNOWN`` for a founder that
        has not heard of all others yet. Empty in a member that joined.
    :ivar feature_level: the highest feature level that all of them can apply.
    """

    directory_ids: Mapping[int, int]
    feature_level: int = FIRST


@attrs.frozen
class BootstrapState:
    """
    The answer of a founder to another one.

    :ivar initial_members: the founders that it knows, at first itself alone.
    :ivar has_started: true if it takes part in the cluster already.
    """

    initial_members: InitialMembers
    has_started: bool


class DirectoryIds:
    """
    The folder ids of the members, as far as this member knows them.

    :ivar initial_members: the founders of the cluster, or of the one that is to be founded.
    :ivar has_started: true if this member takes part in the cluster, or is about to.
    :param own_id: id of this member.
    :param cluster: the members, as of the applied log.
    """

    def __init__(
        self,
        *,
        initial_members: InitialMembers,
        has_started: bool,
        own_id: int,
        cluster: ClusterMachine,
    ) -> None:
        self.initial_members = initial_members
        self.has_started = has_started
        self._own_id = own_id
        self._cluster = cluster

    def id_of(self, member_id: int) -> int:
        """The id of a member's data folder, or ``UNKNOWN``."""
        initial_id = self.initial_members.directory_ids.get(member_id, UNKNOWN)
        return self.published(member_id) or initial_id

    def published(self, member_id: int) -> int:
        """
        The id as :meth:`id_of` gives it, but only from the log: all members that have
        applied as much know it.

        ``UNKNOWN`` while this member has applied only what is older than itself: a member that
        ``force-new-cluster`` has left alone got another folder since, and sends that log.
        """
        cluster = self._cluster
        # A leader that is removed has no record either, and still counts answers for a while.
        if cluster.member(self._own_id) is None and self._own_id not in cluster.removed:
            return UNKNOWN
        record = cluster.member(member_id)
        return record.directory_id if record is not None else UNKNOWN

    def may_bootstrap(self, member_id: int, folder_id: int) -> bool:
        """
        True if a founder without data may begin, as far as this member knows.

        After this member has begun, only a founder may that still has the data folder of the
        founding, and has not taken part since.
        """
        if not self.has_started:
            return True
        record = self._cluster.member(member_id)
        has_run = record is not None and bool(record.client_urls)
        return (
            self.initial_members.directory_ids.get(member_id) == folder_id
            and not has_run
        )
