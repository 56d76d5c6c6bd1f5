"""
Decides whether a process without a Raft log bootstraps, joins or keeps waiting.

An empty data directory looks the same on a new installation as on a member that has
lost its disk. Bootstrapping in the second case would create an empty cluster beside the
real one. A silent peer may have data, so neither a timeout nor a majority of empty
peers can decide.

The invariant is that a cluster bootstraps only if all of its initial members were empty
at the same moment. In doubt, the process waits and says why:

* Each data directory has a random *directory ID*. The process proposes a *bootstrap
  list* of member IDs and directory IDs only if every initial member responds, and no
  peer has reported data since this process started, or a disk that is not mounted
  (safety rule 1).
* It writes that list to disk before it reports it, and then proposes no list with other
  members, even after a crash. It bootstraps once all members report the same list, or
  once a member that has bootstrapped lists this very directory (rule 2). A replaced
  disk has another directory ID, so it cannot pass for one that was only slow.
* If a cluster exists, the process reports that it wants to join under a random member
  ID, and waits for the leader to add it (rule 3). While the leaders of two clusters
  respond, it joins neither.
* With ``restore-from``, only the initial member with the highest name restores (``m10``
  is higher than ``m9``), and only while no voter may have data (rule 9). The others
  then join it.

For example, ``a``, ``b`` and ``c`` are new, and ``c`` starts last. The first two wait,
although they are a majority. Once ``c`` responds, each stores the same list, sees it in
the reports of the others, and bootstraps. Later, ``a`` loses its disk while ``b`` and
``c`` are unreachable. It waits again. When they respond, they report data, so ``a``
joins their cluster as a new member.

``docs/design/autopilot.rst`` lists the safety rules, and shows why two clusters never
form.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import attrs

from kvd.base.class_logger import ClassLogger
from kvd.bootstrap.identity import InitialLog, save_bootstrap_log
from kvd.config import Config
from kvd.features.autopilot.archives import StartupArchives
from kvd.features.autopilot.survey import StatusReport, SurveyResult
from kvd.raft.messages import HardState
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.persistence import Storage
from kvd.store.membership.directory_ids import InitialMembers
from kvd.store.membership.members import (
    MemberRecord,
    derive_cluster_id,
    derive_member_id,
)

_ALL_DATA_LOST: Final = (
    "no voter has any data, and initial-cluster-state is existing. Check the list of "
    "peers, attach the data volumes, or restore a backup. To start without data, set "
    "initial-cluster-state to new (with the Helm chart, see "
    "docs/operations/helm-recovery.rst, Recover from the loss of all volumes)"
)


def describe_missing_leader(survey: SurveyResult) -> str:
    """Explain that a process cannot join for lack of a leader, and suggest a fix."""
    return (
        f"no leader has responded ({'; '.join(survey.problems) or 'all peers have'}). "
        "If the cluster has lost its quorum, start the missing members or follow "
        "docs/operations/disaster-recovery.rst, Majority failure"
    )


def _describe_missing_disk(reports: Iterable[StatusReport]) -> str:
    """Return why one of these processes may only look empty, or "" if none does."""
    for report in reports:
        if report.why_not_new and not report.record.is_read_replica:
            return f"{report.record.name} may have data: {report.why_not_new}"
    return ""


def _derive_cluster_id(initial_members: InitialMembers) -> int:
    """
    Derive the cluster ID from the initial members' IDs and data directory IDs.

    Directory IDs are random, so every newly bootstrapped cluster gets a different ID.
    """
    ids = initial_members.directory_ids
    return derive_cluster_id([*ids, *ids.values()])


@attrs.define(kw_only=True, eq=False)
class NewMemberStartup:
    """
    Decides whether a process without a Raft log bootstraps a cluster or joins one.

    :meth:`step` is called after each round of status requests to the peers. A
    *bootstrap list* names the initial members and their data directories' IDs::

        empty --- all initial members are empty ---> bootstrap list stored
          |                                            |            |
          | a cluster exists <-------------------------+            | all have stored
          v                                                         | it, or one has
        applying --- the leader has added it ---> joined            v bootstrapped
                                                               bootstrapped

    :ivar report: the status that this process currently reports to peers. A bootstrap
        list appears in it only once it is on disk.
    :param identity: the identity on disk, if an earlier start was interrupted.
    :param hard_state: the term and vote on disk.
    :param new_member_id: returns a random member ID.
    """

    _log = ClassLogger()

    _config: Config
    _storage: Storage
    report: StatusReport
    _identity: Identity | None
    _hard_state: HardState
    _new_member_id: Callable[[], int]
    _archives: StartupArchives
    # The names of voters that peers have reported but initial-cluster does not list.
    _unlisted_voters: set[str] = attrs.field(factory=set, init=False)

    async def step(
        self, survey: SurveyResult
    ) -> tuple[Identity, InitialLog] | str | None:
        """
        Advance toward bootstrapping or joining, based on the peers' status reports.

        :param survey: the reports, which must have been requested after the previous
            call.
        :returns: this member's identity and Raft log, or why it must keep waiting.
            None means that the caller must install the staged restore.
        """
        if self._identity is None and (agreed := self._agreed_bootstrap_list(survey)):
            await self._store_bootstrap_list(agreed)
            await self._store_identity(
                Identity(self._own_initial_member_id, _derive_cluster_id(agreed))
            )
        if self._identity is not None:
            return await self._start_initial_member(self._identity, survey)
        # Once any peer reports data, a cluster already exists, so this process must
        # never bootstrap a new one (autopilot safety rule 1).
        if any(report.has_data for report in survey.reports):
            self.report = attrs.evolve(self.report, has_data=True)
        config = self._config
        if config.restore_from and not self._may_cluster_exist(survey):
            return await self._restore(survey)
        if self.report.has_data or self._only_joins:
            result = await self._request_to_join(survey)
            if isinstance(result, str) and not (
                survey.problems or self._may_cluster_exist(survey)
            ):
                return await self._archives.why_not_bootstrap() or (
                    result if config.read_replica else _ALL_DATA_LOST
                )
            return result
        return await self._propose_bootstrap_list(survey)

    @property
    def _only_joins(self) -> bool:
        config = self._config
        return config.read_replica or config.initial_cluster_state == "existing"

    def may_bootstrap(self, survey: SurveyResult) -> bool:
        """
        Return whether this process could become an initial member of an empty cluster.

        It cannot if there is a cluster to join or a backup to restore, or if its own
        options rule that out.
        """
        has_data = any(report.has_data for report in (self.report, *survey.reports))
        return self._is_in_initial_cluster(self.report.record) and not (
            has_data or self._only_joins or self._config.restore_from
        )

    async def _store_bootstrap_list(self, initial_members: InitialMembers) -> None:
        if initial_members != self.report.initial_members:
            await self._storage.save_initial_members(initial_members)
            self.report = attrs.evolve(self.report, initial_members=initial_members)

    async def _store_identity(self, identity: Identity) -> None:
        await self._storage.initialize(identity)
        self._identity = identity

    # -- Restoring ---------------------------------------------------------------------

    def _may_cluster_exist(self, survey: SurveyResult) -> bool:
        """
        Return whether a voter may still have data, which a restore must not supersede.

        This is autopilot safety rule 9.
        """
        self._unlisted_voters.update(
            record.name
            for report in survey.reports
            for record in report.members
            if not record.learner and not self._is_in_initial_cluster(record)
        )
        return bool(self._unlisted_voters) or any(
            # A process with corrupt data reports neither a cluster nor a directory ID.
            report.cluster_id or not report.record.directory_id
            for report in survey.reports
            if not report.record.is_read_replica
        )

    async def _restore(self, survey: SurveyResult) -> str | None:
        """Stage the restore if this process should, and return None to install it."""
        # This is not empty, because restore-from requires initial-cluster.
        names = {name for name, _ in self._config.initial_cluster}
        missing = names - {report.record.name for report in survey.configured}
        if missing:
            why = "; ".join(survey.problems) or f"no response from {min(missing)}"
            return f"a restore needs all initial members: {why}"
        if why := _describe_missing_disk(survey.reports):
            return why
        # A StatefulSet gives a new configuration to its highest-numbered pod first.
        last = max(names, key=lambda name: (len(name), name))
        if self._config.name != last or self._config.read_replica:
            return f"{last} has not restored the backup yet"
        if self.report.initial_members.directory_ids:
            return (
                "this member has agreed to bootstrap a cluster with other members. To "
                "restore instead, stop all members and delete their data directories"
            )
        return None if self._archives.is_staged else await self._archives.stage()

    # -- Joining -----------------------------------------------------------------------

    async def _request_to_join(
        self, survey: SurveyResult
    ) -> tuple[Identity, InitialLog] | str:
        own = self.report.record
        # Only a cluster with a leader counts, because members of an earlier cluster may
        # still be running after a restore.
        leaders = {
            report.cluster_id: report.record
            for report in survey.reports
            if report.is_leader
        }
        self.report = attrs.evolve(
            self.report, applies_to=min(leaders) if len(leaders) == 1 else 0
        )
        if len(leaders) > 1:
            clusters = ", ".join(
                f"{leader.name} at {leader.peer_urls[0]} leads {cluster_id:x}"
                for cluster_id, leader in sorted(leaders.items())
            )
            return (
                f"the peers belong to different clusters: {clusters} "
                "(docs/operations/disaster-recovery.rst, Split brain)"
            )
        # The leader may have added and removed this process while it was unreachable,
        # and a removed ID is never admitted again.
        if any(report.has_removed_caller for report in survey.reports):
            record = attrs.evolve(own, member_id=self._new_member_id())
            self.report = attrs.evolve(self.report, record=record)
            return "this member was removed before it joined; trying a new member ID"
        for report in survey.reports:
            if any(record.member_id == own.member_id for record in report.members):
                await self._store_bootstrap_list(InitialMembers({}))
                identity = Identity(own.member_id, report.cluster_id)
                await self._store_identity(identity)
                return await self._start_initial_member(identity, survey)
        for report in survey.reports:
            if report.is_leader:
                return (
                    f"the leader, {report.record.name}, has not added this member yet"
                )
        return describe_missing_leader(survey)

    # -- Bootstrapping -----------------------------------------------------------------

    def _initial_member_id_of(self, record: MemberRecord) -> int:
        """Return the member ID that a process has if it is an initial member."""
        return derive_member_id(record.peer_urls, self._config.initial_cluster_token)

    @property
    def _own_initial_member_id(self) -> int:
        return self._initial_member_id_of(self.report.record)

    async def _propose_bootstrap_list(self, survey: SurveyResult) -> str:
        """
        Store the list of initial members on disk, if all have responded and are empty.

        Return the reason why this process must keep waiting.
        """
        config = self._config
        # Every configured peer must respond before a new cluster is bootstrapped
        # (autopilot safety rule 1).
        if survey.problems:
            return (
                f"a new cluster needs all initial members: {'; '.join(survey.problems)}"
            )
        if why := _describe_missing_disk(survey.reports):
            return why
        # Without ``initial-cluster``, every process that responded counts as an initial
        # member, except for read replicas.
        found = survey.configured if config.initial_cluster else survey.reports
        records = [item.record for item in found if not item.record.is_read_replica]
        for record in records:
            # Do not bootstrap a cluster with a process that initial-cluster does not
            # list (autopilot safety rule 1).
            if not self._is_in_initial_cluster(record):
                return (
                    f"initial-cluster does not list {record.name}, which responds at "
                    "the URL of an initial member"
                )
        directory_ids = {
            self._initial_member_id_of(record): record.directory_id
            for record in records
        }
        names = {record.name for record in records}
        expected = max(len(config.initial_cluster), config.intended_voters)
        # Bootstrap only if exactly the expected number of distinct members has
        # responded (autopilot safety rule 1).
        if not expected == len(records) == len(directory_ids) == len(names):
            return (
                f"a new cluster needs exactly {expected} members with distinct names "
                f"and peer URLs, but found {', '.join(sorted(r.name for r in records))}"
            )
        if (
            directory_ids.get(self._own_initial_member_id)
            != self.report.record.directory_id
        ):
            return "the initial members, which exclude this one, have not bootstrapped"
        if not self._matches_stored_members(directory_ids):
            return (
                "this member has agreed to bootstrap a cluster with other members. "
                "Start them, or delete the data directory if that cluster has never run"
            )
        if why := await self._archives.why_not_bootstrap():
            return why
        level = min(record.feature_level for record in records)
        await self._store_bootstrap_list(InitialMembers(directory_ids, level))
        return "the initial members have not all agreed to bootstrap yet"

    def _is_in_initial_cluster(self, record: MemberRecord) -> bool:
        """Return whether ``initial-cluster`` is unset or lists a peer's name or URL."""
        listed = self._config.initial_cluster
        return not listed or any(
            name == record.name or {*urls} & {*record.peer_urls}
            for name, urls in listed
        )

    def _matches_stored_members(self, member_ids: Iterable[int]) -> bool:
        """
        Return whether these initial members are the ones stored on disk, if any are.

        A data directory may bootstrap at most one cluster (autopilot safety rule 2).
        """
        stored = self.report.initial_members.directory_ids
        return not stored or stored.keys() == set(member_ids)

    def _agreed_bootstrap_list(self, survey: SurveyResult) -> InitialMembers | None:
        """
        Return the agreed list of initial members, or None if there is none yet.

        A list is agreed once all of its members report it, or once a member that has
        bootstrapped lists this data directory's ID (safety rule 2).
        """
        own_id, stored = self._own_initial_member_id, self.report.initial_members
        if own_id not in stored.directory_ids or self._has_run_before(survey.reports):
            return None
        for report in survey.reports:
            listed = report.initial_members.directory_ids.get(own_id)
            if report.cluster_id and listed == self.report.record.directory_id:
                return report.initial_members
        agreeing = {
            self._initial_member_id_of(report.record)
            for report in survey.reports
            if report.initial_members == stored and not report.has_data
        }
        return stored if agreeing == stored.directory_ids.keys() else None

    def _has_run_before(self, reports: Sequence[StatusReport]) -> bool:
        """
        Return whether peers say that this initial member ran before or was removed.
        """
        for report in reports:
            own = [
                item
                for item in report.members
                if item.member_id == self._own_initial_member_id
            ]
            if own[0].has_run if own else report.is_leader:
                return True
        return False

    async def _start_initial_member(
        self, identity: Identity, survey: SurveyResult
    ) -> tuple[Identity, InitialLog] | str:
        """
        Return the identity and the Raft log with which this member starts.

        An initial member writes the cluster's first log entries itself. Any other
        member starts with an empty log once a leader has responded, and until then this
        method returns the reason for waiting.
        """
        self.report = attrs.evolve(
            self.report, cluster_id=identity.cluster_id, has_data=True, applies_to=0
        )
        agreed = self.report.initial_members
        urls = {
            self._initial_member_id_of(record): tuple(sorted(record.peer_urls))
            for report in survey.reports
            for record in (report.record, *report.members)
        }
        knows_all = agreed.directory_ids.keys() <= urls.keys()
        # A stored term means that this member has already run with an empty Raft log
        # and may have voted, so it must not write the bootstrap entries.
        if agreed.directory_ids and knows_all and not self._hard_state.term:
            level, size = agreed.feature_level, len(agreed.directory_ids)
            records = [
                MemberRecord(
                    id_, "", urls[id_], (), feature_level=level, cluster_size=size
                )
                for id_ in agreed.directory_ids
            ]
            log = await save_bootstrap_log(self._storage, records)
            self._log.info("autopilot: bootstrapping a new cluster")
            return identity, log
        for report in survey.reports:
            if report.is_leader and report.cluster_id == identity.cluster_id:
                self._log.info("autopilot: joining the cluster")
                return identity, InitialLog(
                    hard_state=self._hard_state, remotes=report.members
                )
        return describe_missing_leader(survey)
