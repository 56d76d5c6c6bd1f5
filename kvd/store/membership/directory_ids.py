"""
Data directory IDs, which reveal that a member has lost its disk.

Each data directory gets a random 64-bit ID when a member first starts in it. Members
exchange these IDs during bootstrap, and publish them through the Raft log.
"""

from collections.abc import Mapping

import attrs

from kvd.store.membership.feature_level import FIRST
from kvd.store.membership.machine import ClusterMachine

UNKNOWN = 0


@attrs.frozen
class InitialMembers:
    """
    The members that bootstrap a new cluster, as far as one of them knows.

    :ivar directory_ids: the random ID of each member's data directory, by member ID. It
        is ``UNKNOWN`` for a member that has not yet contacted all other initial
        members. The mapping is empty on a member that was added after the bootstrap.
    :ivar feature_level: the highest feature level that all initial members support.
    """

    directory_ids: Mapping[int, int]
    feature_level: int = FIRST


@attrs.frozen
class BootstrapState:
    """
    The status that the initial members of a new cluster exchange during bootstrap.

    :ivar initial_members: the initial members that the sender knows of. At first it
        knows only itself.
    :ivar has_started: True if the sender already participates in the cluster.
    """

    initial_members: InitialMembers
    has_started: bool


class DirectoryIds:
    """
    The data directory IDs of all members, as far as the local member knows them.

    :ivar initial_members: the members that bootstrapped, or are bootstrapping, the
        cluster.
    :ivar has_started: True if the local member participates in the cluster, or is about
        to.
    :param own_id: the local member's ID.
    :param cluster: the member list, as of the applied index.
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
        """Return the ID of a member's data directory, or ``UNKNOWN``."""
        initial_id = self.initial_members.directory_ids.get(member_id, UNKNOWN)
        return self.published_directory_id(member_id) or initial_id

    def published_directory_id(self, member_id: int) -> int:
        """
        Return the data directory ID that a member published through the Raft log.

        The result is ``UNKNOWN`` until the local member has applied the entry that
        added it to the cluster. Entries before that may be misleading: a member
        restarted with ``force-new-cluster`` has a new directory ID, but still
        replicates the log that contains its old one.
        """
        cluster = self._cluster
        # The local member has no member record either before it has joined or after it
        # was removed. A removed leader still needs the IDs of its peers' data
        # directories, because it processes their responses until it steps down.
        if cluster.member(self._own_id) is None and self._own_id not in cluster.removed:
            return UNKNOWN
        record = cluster.member(member_id)
        return record.directory_id if record is not None else UNKNOWN

    def may_peer_bootstrap(self, member_id: int, directory_id: int) -> bool:
        """
        True if a peer without Raft data may start as an initial member of the cluster.

        Any peer may do so until the local member has started. After that, the peer must
        still have its original data directory, and must never have run in the cluster.
        """
        if not self.has_started:
            return True
        record = self._cluster.member(member_id)
        has_run = record is not None and record.has_run
        initial_id = self.initial_members.directory_ids.get(member_id)
        return initial_id == directory_id and not has_run
