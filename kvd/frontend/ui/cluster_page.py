"""Endpoint ``cluster``: verdict, lanes, series, members, findings, happenings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import attrs
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvd.base.process.logs import release
from kvd.frontend.admin.served_member import ServedMember
from kvd.frontend.ui.cluster_events import explain_lost_leadership
from kvd.frontend.ui.cluster_survey import ClusterSurvey, SurveyResponse
from kvd.frontend.ui.endpoints import EndpointResult, Query
from kvd.frontend.ui.formatting import capitalize_sentence
from kvd.frontend.ui.health_summary import Health, HealthSummary, summarize_health
from kvd.frontend.ui.key_count import KeyCounter
from kvd.frontend.ui.local_report import LocalReportBuilder
from kvd.frontend.ui.metric_rings import SampleWindow
from kvd.frontend.ui.overview import ClusterOverview
from kvd.frontend.ui.series import build_chart_series, choose_sample_window
from kvd.frontend.ui.timelines import clip_timeline

if TYPE_CHECKING:
    from kvd.frontend.checks.findings import Finding

HOUR_MS: Final = 3_600_000
SURVEY_SECONDS: Final = 5.0
"""Longest time between two surveys of the members while a page is open."""
BASELINE_AGE_SECONDS: Final = 60.0
"""Maximum age of the earlier survey since which round trips are averaged."""
CLUSTER_EVENTS_MAX: Final = 50


@attrs.define(eq=False)
class ClusterPage:
    """The cluster as this member sees it, for its page."""

    _log = Logger()

    _member: ServedMember
    _keys: KeyCounter
    _own: LocalReportBuilder
    _survey: ClusterSurvey
    _before: tuple[float, Mapping[int, SurveyResponse]] = attrs.field(
        init=False, default=(float("-inf"), {})
    )
    _checked: tuple[float, Sequence[Finding]] = attrs.field(
        init=False, default=(float("-inf"), ())
    )

    # -- the endpoint ------------------------------------------------------------------

    async def cluster(self, query: Query) -> EndpointResult:
        """Answer for the time between ``from`` and ``to``, the last hour if not given."""
        now = self._member.now_ms
        end = min(query.number("to", now), now)
        begin = min(query.number("from", end - HOUR_MS), end)
        window = choose_sample_window(begin, end, now=now)
        responses = await self._survey.poll_members(window)
        overview = self._build_overview(responses)
        if self._member.clock.seconds() - self._before[0] >= BASELINE_AGE_SECONDS:
            self._before = self._member.clock.seconds(), responses
        verdict = self._summarize_health(overview)
        samples = {id_: item.samples for id_, item in responses.items() if item.samples}
        events = [
            *overview.cluster_events(),
            *explain_lost_leadership(overview.names, overview.leaderships, samples),
        ]
        events = [item for item in events if begin <= item.time <= end]
        events.sort(key=lambda item: item.time, reverse=True)
        return {
            "now": overview.now,
            "from": begin,
            "to": end,
            "verdict": {
                "state": verdict.health.value,
                "title": verdict.title,
                "advice": verdict.advice,
                "spare": verdict.spare,
                "since": overview.leaderless_since,
            },
            "leader": overview.leader(),
            "members": overview.rows(),
            "lanes": _timelines_json(overview, begin, end),
            "series": build_chart_series(window, samples, overview.names),
            "findings": [
                {
                    "level": item.level.value,
                    "title": capitalize_sentence(
                        item.seen, list(overview.names.values())
                    ),
                    "text": capitalize_sentence(item.advice),
                }
                for item in self._latest_findings()
            ],
            "happened": [attrs.asdict(item) for item in events[:CLUSTER_EVENTS_MAX]],
            "cluster": {
                "id": f"{self._member.node.cluster_id:x}",
                "keys": self._keys.count(),
                "index": self._member.v2.index,
                "revision": self._member.v3.revision,
                "version": release(),
                "etcd_version": self._member.config.reported_etcd_version,
            },
        }

    # -- for the stream ----------------------------------------------------------------

    def status_summary(self) -> dict[str, object]:
        """
        The cluster in a line, once a second for all open pages.

        It comes from what this member knows by itself and from the last survey; another
        one begins now and then as long as this is called.
        """
        overview = self._cached_overview()
        verdict = self._summarize_health(overview)
        leader = overview.leader()
        return {
            "time": overview.now,
            "index": self._member.v2.index,
            "revision": self._member.v3.revision,
            "members": len(overview.records),
            "well": sum(
                overview.is_reachable(record.member_id) for record in overview.records
            ),
            "leader": leader and leader["name"],
            "verdict": {
                "state": verdict.health.value,
                "title": verdict.title,
                "since": overview.leaderless_since,
            },
        }

    def events_after(self, after: int) -> list[dict[str, object]]:
        """The happenings after a time in milliseconds since 1970, the oldest first."""
        return [
            attrs.asdict(event)
            for event in self._cached_overview().cluster_events()
            if event.time > after
        ]

    def _cached_overview(self) -> ClusterOverview:
        """The cluster as far as it is known without a question."""
        age = self._member.clock.seconds() - self._survey.polled_at
        if age >= SURVEY_SECONDS and not self._survey.lock.locked:
            asked = Deferred.fromCoroutine(self._survey.poll_members(SampleWindow()))
            asked.addErrback(
                partial(
                    self._log.failure,
                    "error while polling the members' status for the web UI",
                )
            )
        own = SurveyResponse(self._own.status_summary())
        return self._build_overview(
            {**self._survey.latest, self._member.node.member_id: own}
        )

    # -- both --------------------------------------------------------------------------

    def _build_overview(
        self, responses: Mapping[int, SurveyResponse]
    ) -> ClusterOverview:
        return ClusterOverview(
            status=self._member.node.status(),
            records=self._member.cluster.members(),
            told=responses,
            before=self._before[1],
            known=self._survey.known,
            now=self._member.now_ms,
            former=self._member.cluster.former,
        )

    def _summarize_health(self, seen: ClusterOverview) -> HealthSummary:
        """
        Judge; a problem that the checks found is said if all seems well.

        But not of a slow disk: it is judged by all syncs since a member started, and the
        cluster works all the same.
        """
        verdict = summarize_health(
            seen.cluster_state(self._member.config.disk_reserve_bytes)
        )
        problems = [
            finding
            for finding in self._latest_findings()
            if finding.level.value == "problem" and finding.about != "disk"
        ]
        if verdict.health is not Health.HEALTHY or not problems:
            return verdict
        first = problems[0]
        title = capitalize_sentence(first.seen, list(seen.names.values()))
        advice = capitalize_sentence(first.advice)
        return HealthSummary(Health.DEGRADED, f"{title}.", f"{advice}.", verdict.spare)

    def _latest_findings(self) -> Sequence[Finding]:
        """The findings of the last survey, problems first; none before there was one."""
        asked, found = self._checked
        if asked != self._survey.polled_at:
            # With a server that nobody looks at, the checks are never loaded.
            from kvd.frontend.ui.findings import findings  # noqa: PLC0415

            seen = self._build_overview(self._survey.latest)
            found = findings(seen, cluster_id=self._member.node.cluster_id)
            self._checked = self._survey.polled_at, found
        return found


def _timelines_json(
    overview: ClusterOverview, begin: int, end: int
) -> list[dict[str, object]]:
    return [
        {
            "id": f"{member_id:x}",
            "name": overview.names[member_id],
            "spans": [
                {
                    "from": span.begin,
                    "to": span.end,
                    "what": span.state.value,
                    "term": span.term,
                }
                for span in clip_timeline(lane, begin, end)
            ],
        }
        for member_id, lane in overview.timelines.items()
    ]
