"""Combines the members' status reports into a point-in-time cluster overview."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import urlsplit

import attrs

from kvd.frontend.checks.health import (
    CATCHING_UP_ENTRIES,
    ClusterState,
    MemberState,
)
from kvd.frontend.ui.cluster_events import ClusterEvent, build_cluster_events
from kvd.frontend.ui.cluster_survey import MemberStatusResponse
from kvd.frontend.ui.member_history import IncidentRecord
from kvd.frontend.ui.member_report import MemberReport
from kvd.frontend.ui.timelines import TimelineState, build_timelines, merge_leaderships
from kvd.replica.node.interfaces import MemberStatus
from kvd.store.membership.members import MemberRecord

_TRIPS: Final = "etcd_network_peer_round_trip_time_seconds"


def member_address(record: MemberRecord) -> str:
    """
    Return the host from a member's client URL, or its peer URL if it never started.
    """
    for url in (*record.client_urls, *record.peer_urls):
        if host := urlsplit(url).hostname:
            return host
    return ""


def member_display_name(record: MemberRecord) -> str:
    """Return a member's name, or its peer address if it has not started yet."""
    if record.name:
        return record.name
    addresses = [urlsplit(url).netloc for url in record.peer_urls]
    return addresses[0] if addresses else f"{record.member_id:x}"


@attrs.define(eq=False, kw_only=True, slots=False)
class ClusterOverview:
    """
    The state of all members at one moment, as seen from this member.

    :param status: this member's current status.
    :param responses: the latest poll response of each member that has been polled.
    :param before: an earlier poll, used as the baseline for average round-trip times.
    :param known: the last report of each member, however old.
    :param former: the records of recently removed members.
    :ivar reports: the reports of the reachable members.
    :ivar declined: reachable members whose release is too old to send reports.
    :ivar leaderless_since: when the leader was lost, in milliseconds since the epoch,
        or None if there is a leader.
    """

    _status: MemberStatus
    _records: Sequence[MemberRecord]
    _responses: Mapping[int, MemberStatusResponse]
    _before: Mapping[int, MemberStatusResponse]
    _known: Mapping[int, MemberReport]
    now: int
    _former: Mapping[int, MemberRecord] = attrs.field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self.records = sorted(self._records, key=member_display_name)
        self._own_id = self._status.raft.member_id
        self.names = {
            item.member_id: member_display_name(item) for item in self.records
        }
        responses = {
            id_: item
            for id_, item in self._responses.items()
            if self._is_connected(id_)
        }
        self.reports = {
            id_: item.report for id_, item in responses.items() if item.report
        }
        self.declined = frozenset(
            id_ for id_, item in responses.items() if item.declined
        )
        self.leaderships = merge_leaderships(self.reports.values())
        self.timelines = build_timelines(
            {member_id: member_id in self.declined for member_id in self.names},
            self.reports,
            self.leaderships,
        )
        self.leaderless_since = (
            None if self._status.leader else self._time_leader_was_lost()
        )
        self._leader = self.reports.get(self._status.leader)
        commits = [item.commit for item in self.reports.values()]
        self._commit = max([self._status.raft.commit, *commits])

    def is_reachable(self, member_id: int) -> bool:
        """
        Return whether a member responded to the last status request. A member that has
        not been queried yet counts as reachable if it is connected.
        """
        if member_id in self._responses:
            return member_id in self.reports or member_id in self.declined
        return self._is_connected(member_id)

    def _is_connected(self, member_id: int) -> bool:
        return member_id == self._own_id or member_id in self._status.connected

    # -- Health summary ----------------------------------------------------------------

    def cluster_state(self, floor_bytes: int) -> ClusterState:
        """
        Collect the members' states, from which the cluster's health is summarized.
        """
        since = self.leaderless_since
        return ClusterState(
            members=[self._member_state(item) for item in self.records],
            up_seconds=(self.now - self.reports[self._own_id].began) / 1000,
            leaderless_seconds=max(0.001, (self.now - since) / 1000) if since else 0.0,
            floor_bytes=floor_bytes,
            commit=self._commit,
        )

    def _member_state(self, record: MemberRecord) -> MemberState:
        member_id = record.member_id
        report = self.reports.get(member_id)
        free = report.metric("kvd_disk_free_bytes") if report else None
        is_full = bool(report and report.metric("kvd_out_of_space"))
        return MemberState(
            name=self.names[member_id],
            votes=not record.learner,
            reachable=self.is_reachable(member_id),
            started=bool(record.name),
            free_bytes=int(free or 0) if is_full else None,
            behind=self._replication_lag(member_id) or 0,
        )

    def _time_leader_was_lost(self) -> int:
        return (
            self.leaderships[-1].end
            if self.leaderships
            else self.reports[self._own_id].began
        )

    def _replication_lag(self, member_id: int) -> int | None:
        """
        Return the number of committed entries that a member has not applied.

        The members' status reports are taken milliseconds apart, which under load looks
        like lag. The leader's lag metric is exact and is preferred, but a new leader
        does not have it yet.
        """
        report = self.reports.get(member_id)
        if report is None:
            return None
        behind = max(0, self._commit - report.applied)
        if member_id == self._status.leader:
            return 0
        if self._leader is not None and behind <= CATCHING_UP_ENTRIES:
            to = f"{member_id:x}"
            lag = self._leader.metric("kvd_follower_lag_entries", To=to)
            return behind if lag is None else min(behind, int(lag))
        return behind

    # -- Data for the Cluster screen ---------------------------------------------------

    def cluster_events(self) -> list[ClusterEvent]:
        """Return the cluster events from all members' histories, oldest first."""
        notes: list[IncidentRecord] = []
        for report in self.reports.values():
            notes += report.notes
        return build_cluster_events(
            names=self.names,
            former={
                item: member_display_name(record)
                for item, record in self._former.items()
            },
            leaderships=self.leaderships,
            timelines=self.timelines,
            notes=notes,
        )

    @property
    def has_lost_majority(self) -> bool:
        """Whether too few voting members are reachable to form a quorum."""
        voters = [item.member_id for item in self.records if not item.learner]
        return 2 * sum(map(self.is_reachable, voters)) <= len(voters)

    def last_leader_if_unreachable(self) -> str | None:
        """
        Return the name of the last leader if it is now unreachable, otherwise None.
        """
        last = self.leaderships[-1].member_id if self.leaderships else 0
        return None if self.is_reachable(last) else self.names.get(last)

    def leader_json(self) -> dict[str, object] | None:
        """
        Describe the leader, its term and when it was elected; None if there is none.
        """
        leader = self._status.leader
        if not leader:
            return None
        since = [item.begin for item in self.leaderships if item.member_id == leader]
        return {
            "id": f"{leader:x}",
            "name": self.names.get(leader, f"{leader:x}"),
            "term": self._status.raft.term,
            "since": since[-1] if since else None,
        }

    def member_table_rows(self) -> list[dict[str, object]]:
        """Return one JSON row per member for the web UI's table of members."""
        return [self._member_table_row(item) for item in self.records]

    def _member_table_row(self, record: MemberRecord) -> dict[str, object]:
        member_id = record.member_id
        timeline = self.timelines[member_id]
        row: dict[str, object] = {
            "id": f"{member_id:x}",
            "name": self.names[member_id],
            "address": member_address(record),
            "client_urls": list(record.client_urls),
            "state": self._display_state(record),
            "since": timeline[-1].begin if timeline else None,
        }
        report = self.reports.get(member_id)
        if report is None:
            last = self._known.get(member_id)
            return {**row, "applied": last.applied if last else None}
        behind = self._replication_lag(member_id)
        if behind is not None and behind > CATCHING_UP_ENTRIES:
            row["catching_up"] = {"done": self._commit - behind, "of": self._commit}
        return {
            **row,
            "applied": report.applied,
            "behind": behind,
            "sync_ms": report.sync_ms,
            "round_trip_ms": self._round_trip_ms(member_id),
            "watches": report.watch_count(),
            "memory": report.memory,
            "disk_free": report.int_metric("kvd_disk_free_bytes"),
            "up": (self.now - report.began) / 1000,
            "version": report.release,
        }

    def _display_state(self, record: MemberRecord) -> str:
        member_id = record.member_id
        if not self.is_reachable(member_id):
            return TimelineState.SILENT.value
        if member_id == self._status.leader:
            return TimelineState.LEADS.value
        report = self.reports.get(member_id)
        if report is not None and report.restoring:
            return "starts"
        if record.learner:
            return "learns"
        if report is not None and not report.leader:
            return "waits"
        return TimelineState.FOLLOWS.value

    def _round_trip_ms(self, member_id: int) -> float | None:
        """
        Return the mean round-trip time from the leader to a follower in ms, measured
        since an earlier poll of the members.
        """
        total, count = _round_trip_totals(self._leader, member_id)
        known = self._before.get(self._status.leader)
        total_before, before = _round_trip_totals(
            known.report if known else None, member_id
        )
        if before < count:
            total, count = total - total_before, count - before
        return round(total / count * 1000, 2) if count else None


def _round_trip_totals(
    report: MemberReport | None, member_id: int
) -> tuple[float, float]:
    """Return the total seconds and the count of the leader's pings to a member."""
    if report is None:
        return 0.0, 0.0
    to = f"{member_id:x}"
    return (
        report.metric(f"{_TRIPS}_sum", To=to) or 0.0,
        report.metric(f"{_TRIPS}_count", To=to) or 0.0,
    )
