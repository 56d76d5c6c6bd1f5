"""
The web UI's ``cluster`` endpoint: health, member state history, metrics and events.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import attrs
from twisted.internet.defer import Deferred

from kvd.base.class_logger import ClassLogger
from kvd.base.completion import completion_of
from kvd.base.process.logs import version_string
from kvd.features.ui.cluster_events import MemberNames, build_cluster_events
from kvd.features.ui.cluster_survey import (
    CACHE_SECONDS,
    ClusterSurvey,
    MemberStatusResponse,
)
from kvd.features.ui.endpoints import EndpointResult, Query
from kvd.features.ui.key_count import KeyCounter
from kvd.features.ui.local_report import LocalReportBuilder
from kvd.features.ui.metric_rings import SampleWindow
from kvd.features.ui.overview import ClusterOverview
from kvd.features.ui.series import build_chart_series, choose_sample_window
from kvd.features.ui.state_history import (
    StateSpan,
    build_state_histories,
    clip_state_history,
)
from kvd.features.ui.timeline import Period
from kvd.features.ui.timeline_witness import TimelineWitness
from kvd.frontend.admin.member_context import MemberContext
from kvd.health.findings import Finding, Level, warning
from kvd.health.formatting import capitalize_sentence
from kvd.health.health import ELECTION_SECONDS, HealthSummary, check_cluster
from kvd.health.limits import is_quota_reached
from kvd.health.observations import healthy_members
from kvd.health.quorum import NOT_REACHED

# Positions in the result of an earlier poll.
_TIME: Final = 0
_RESPONSES: Final = 1

HOUR_MS: Final = 3_600_000
SURVEY_SECONDS: Final = 5.0
"""Maximum interval between polls of the members while the web UI is open."""
BASELINE_AGE_SECONDS: Final = 60.0
"""Maximum period over which the round-trip times between members are averaged."""
RECENT_MS_MIN: Final = 60_000
ELECTION_TIMEOUTS: Final = 4
"""A normal election, with one split vote, takes at most this many election timeouts."""
_STATES: Final = {
    Level.OK: "healthy",
    Level.WARNING: "warning",
    Level.PROBLEM: "critical",
}
_LEADERLESS_SYMPTOMS: Final = frozenset({"quorum", "leader", "members"})
"""Health check topics that fail whenever a member has no leader."""


@attrs.define(eq=False)
class ClusterPage:
    """Provides the data for the web UI's Cluster screen, as seen from this member."""

    _log = ClassLogger()

    _member: MemberContext
    _keys: KeyCounter
    _own: LocalReportBuilder
    _survey: ClusterSurvey
    _timeline: TimelineWitness
    _before: tuple[float, Mapping[int, MemberStatusResponse]] = attrs.field(
        init=False, default=(float("-inf"), {})
    )

    # -- The cluster endpoint ----------------------------------------------------------

    async def describe_cluster(self, query: Query) -> EndpointResult:
        """
        Describe the cluster between ``from`` and ``to``, by default the last hour.

        ``last`` is a length in milliseconds that replaces ``from``. That range starts
        no earlier than the oldest record.
        """
        now = self._member.now_ms
        begin, end = self._requested_range(query, now)
        window = choose_sample_window(begin, end, now=now)
        responses = await self._survey.poll_members(window)
        overview = self._build_overview(responses)
        if self._member.clock.seconds() - self._before[_TIME] >= BASELINE_AGE_SECONDS:
            self._before = self._member.clock.seconds(), responses
        health = overview.health_summary()
        samples = {id_: item.samples for id_, item in responses.items() if item.samples}
        periods, notes = self._timeline.read()
        names = MemberNames(periods, overview.names)
        histories = build_state_histories(periods, overview.names, overview.now)
        events = build_cluster_events(periods, notes, names)
        return {
            "now": overview.now,
            "from": begin,
            "to": end,
            "health": {
                "state": _STATES[health.level],
                "title": health.title,
                "advice": health.advice,
                "failure_tolerance": health.failure_tolerance,
                "since": overview.leaderless_since,
            },
            "leader": overview.leader_json(notes),
            "members": overview.member_table_rows(histories),
            "state_histories": list(
                _state_histories_json(overview, names, histories, begin, end)
            ),
            "series": build_chart_series(window, samples, overview.names),
            "findings": [
                {
                    "level": item.level.value,
                    "about": item.about,
                    "title": capitalize_sentence(
                        item.message, list(overview.names.values())
                    ),
                    "text": capitalize_sentence(item.advice),
                }
                for item in _findings_to_show(overview, health, periods)
            ],
            "events": [
                attrs.asdict(item)
                for item in reversed(events)
                if begin <= item.time <= end
            ],
            "cluster": self._facts_json(overview),
        }

    def _facts_json(self, overview: ClusterOverview) -> dict[str, object]:
        """Describe the cluster's identity, size, version and backup."""
        member = self._member
        own = overview.reports[member.node.member_id]
        return {
            "id": f"{member.node.cluster_id:x}",
            "keys": self._keys.count(),
            "index": member.v2.index if member.config.enable_v2 else None,
            "revision": member.v3.revision,
            "size": own.int_metric("kvd_quota_live_bytes"),
            "quota": own.int_metric("etcd_server_quota_backend_bytes"),
            "version": version_string(),
            "backup": _backup_status_json(overview),
            "etcd_version": member.config.reported_etcd_version,
        }

    def _requested_range(self, query: Query, now: int) -> tuple[int, int]:
        """Return the first and the last millisecond of the range that a query names."""
        end = min(query.int_param("to", now), now)
        begin = min(query.int_param("from", end - HOUR_MS), end)
        if length_ms := query.int_param("last", 0):
            oldest = min(self._oldest_record_time(), end - RECENT_MS_MIN)
            begin = max(end - length_ms, oldest)
        return begin, end

    def _oldest_record_time(self) -> int:
        """Return when the timeline or the metrics of the oldest member start."""
        periods, notes = self._timeline.read()
        times = [report.began for report in self._survey.known.values()]
        times += [it.begin for it in periods[:1]] + [it.time for it in notes[:1]]
        return min(times, default=self._member.now_ms)

    # -- Live updates ------------------------------------------------------------------

    def status_summary(self) -> dict[str, object]:
        """
        Return the short cluster status that open browser tabs request once a second.

        The status is based on local state and the last poll of the members. A new poll
        starts when the last one is too old.
        """
        overview = self._cached_overview()
        health = overview.health_summary()
        return {
            "time": overview.now,
            "index": self._member.v2.index,
            "revision": self._member.v3.revision,
            "compact_revision": self._member.v3.compacted_revision,
            "members": len(overview.records),
            "healthy": len(healthy_members(overview.observations)),
            "is_full": is_quota_reached(overview.observations),
            "timeline": self._timeline.version,
            "peers": overview.peers_json(),
            "leader": overview.leader_name,
            "health": {
                "state": _STATES[health.level],
                "title": health.title,
                "since": overview.leaderless_since,
            },
        }

    async def refresh_outdated_reports(self) -> None:
        """Wait for a poll of the members, unless the last one is still good enough."""
        age = self._member.clock.seconds() - self._survey.polled_at
        if age >= (CACHE_SECONDS if self._is_poll_doubtful() else 2 * SURVEY_SECONDS):
            await completion_of(self._poll_members())

    def _is_poll_doubtful(self) -> bool:
        """Return whether the last poll contradicts what this member knows by now."""
        status = self._member.node.status()
        leader = f"{status.leader:x}" if status.leader else ""
        return any(
            response.report.leader != leader
            if response.report
            else not response.declined
            for member_id, response in self._survey.latest.items()
            if member_id in status.connected
        )

    def _poll_members(self) -> Deferred[Mapping[int, MemberStatusResponse] | None]:
        polled = Deferred.fromCoroutine(self._survey.poll_members(SampleWindow()))
        message = "error while polling the members' status for the web UI"
        return polled.addErrback(partial(self._log.failure, message))

    def _cached_overview(self) -> ClusterOverview:
        """
        Build the cluster overview from the members' cached status reports.

        If the reports are stale, this also starts a new poll in the background.
        """
        age = self._member.clock.seconds() - self._survey.polled_at
        if age >= SURVEY_SECONDS and not self._survey.lock.locked:
            self._poll_members()
        last = self._survey.known.get(self._member.node.member_id)
        own = MemberStatusResponse(self._own.build_brief_report(last))
        return self._build_overview(
            {**self._survey.latest, self._member.node.member_id: own}
        )

    # -- Helpers -----------------------------------------------------------------------

    def _build_overview(
        self, responses: Mapping[int, MemberStatusResponse]
    ) -> ClusterOverview:
        timeout_seconds = self._member.config.election_timeout / 1000
        return ClusterOverview(
            status=self._member.node.status(),
            records=self._member.cluster.members(),
            responses=responses,
            before=self._before[_RESPONSES],
            known=self._survey.known,
            now=self._member.now_ms,
            durations=self._own.durations,
            election_seconds=max(ELECTION_SECONDS, ELECTION_TIMEOUTS * timeout_seconds),
        )


def _findings_to_show(
    cluster: ClusterOverview, summary: HealthSummary, periods: Sequence[Period]
) -> list[Finding]:
    """Return the problems and then the warnings that add to the health summary."""
    findings = [
        found
        for found in check_cluster(cluster.observations)
        # The advice for an unreachable member is about its client URLs, but the web UI
        # reaches members through their peer URLs.
        if found.level is not Level.OK and found.advice != NOT_REACHED
    ]
    causes = [found for found in findings if found.about not in _LEADERLESS_SYMPTOMS]
    if summary.is_transient:
        findings = [found for found in causes if found.about != "links"]
    elif summary.failure_tolerance < 0:
        quorum = [found for found in findings if found.about == "quorum"]
        findings = [*quorum, *_last_leader_hint(cluster, periods), *causes]
    return sorted(findings, key=lambda found: found.level is not Level.PROBLEM)


def _last_leader_hint(
    cluster: ClusterOverview, periods: Sequence[Period]
) -> Iterator[Finding]:
    """Name the last leader if it is unreachable, which only a member remembers."""
    leader = periods[-1].view.leader if periods else 0
    if leader in cluster.names and not cluster.is_reachable(leader):
        yield warning(
            "leader",
            f"{cluster.names[leader]} was the last known leader",
            "if it is down, it probably has the newest data, and the end of its server "
            "log may say why it stopped",
        )


def _backup_status_json(overview: ClusterOverview) -> dict[str, float] | None:
    """
    Return the continuous backup's lag and the time of its last upload, both in ms.

    Return None if continuous backup is disabled.
    """
    lags, times = (
        [
            value * 1000
            for report in overview.reports.values()
            if (value := report.metric(f"kvd_backup_{name}_seconds")) is not None
        ]
        for name in ("lag", "last_success_timestamp")
    )
    return {"lag": min(lags), "last": max(times, default=0)} if lags else None


def _state_histories_json(
    overview: ClusterOverview,
    names: MemberNames,
    histories: Mapping[int, Sequence[StateSpan]],
    begin: int,
    end: int,
) -> Iterator[dict[str, object]]:
    """Yield the rows of the current members, and of the former ones in this range."""
    for member_id, history in histories.items():
        spans = [
            {
                "from": span.begin,
                "to": span.end,
                "state": span.state.value,
                "term": span.term,
            }
            for span in clip_state_history(history, begin, end)
        ]
        is_former = member_id not in overview.names
        if spans or not is_former:
            yield {
                "id": f"{member_id:x}",
                "name": names[member_id],
                "is_former": is_former,
                "spans": spans,
            }
