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
from kvd.frontend.ui.cluster_events import lost_leads
from kvd.frontend.ui.cluster_survey import ClusterSurvey, SurveyAnswer
from kvd.frontend.ui.endpoints import Query, Reply
from kvd.frontend.ui.formatting import sentence
from kvd.frontend.ui.health_summary import Health, Verdict, judge
from kvd.frontend.ui.key_count import KeyCount
from kvd.frontend.ui.local_report import OwnReport
from kvd.frontend.ui.metric_rings import Window
from kvd.frontend.ui.overview import Overview
from kvd.frontend.ui.series import series, window_of
from kvd.frontend.ui.timelines import clipped

if TYPE_CHECKING:
    from kvd.frontend.checks.findings import Finding

HOUR_MS: Final = 3_600_000
SURVEY_SECONDS: Final = 5.0
"""Longest time between two surveys of the members while a page is open."""
BEFORE_SECONDS: Final = 60.0
"""Maximum age of the earlier survey since which round trips are averaged."""
HAPPENINGS_MAX: Final = 50


@attrs.define(eq=False)
class ClusterPage:
    """The cluster as this member sees it, for its page."""

    _log = Logger()

    _member: ServedMember
    _keys: KeyCount
    _own: OwnReport
    _survey: ClusterSurvey
    _before: tuple[float, Mapping[int, SurveyAnswer]] = attrs.field(
        init=False, default=(float("-inf"), {})
    )
    _checked: tuple[float, Sequence[Finding]] = attrs.field(
        init=False, default=(float("-inf"), ())
    )

    # -- the endpoint ------------------------------------------------------------------

    async def cluster(self, query: Query) -> Reply:
        """Answer for the time between ``from`` and ``to``, the last hour if not given."""
        now = self._member.now_ms
        end = min(query.number("to", now), now)
        begin = min(query.number("from", end - HOUR_MS), end)
        window = window_of(begin, end, now=now)
        told = await self._survey.look(window)
        seen = self._seen(told)
        if self._member.clock.seconds() - self._before[0] >= BEFORE_SECONDS:
            self._before = self._member.clock.seconds(), told
        verdict = self._verdict(seen)
        samples = {id_: each.samples for id_, each in told.items() if each.samples}
        happened = [*seen.happenings(), *lost_leads(seen.names, seen.led, samples)]
        happened = [each for each in happened if begin <= each.time <= end]
        happened.sort(key=lambda each: each.time, reverse=True)
        return {
            "now": seen.now,
            "from": begin,
            "to": end,
            "verdict": {
                "state": verdict.health.value,
                "title": verdict.title,
                "advice": verdict.advice,
                "spare": verdict.spare,
                "since": seen.leaderless_since,
            },
            "leader": seen.leader(),
            "members": seen.rows(),
            "lanes": _lanes(seen, begin, end),
            "series": series(window, samples, seen.names),
            "findings": [
                {
                    "level": each.level.value,
                    "title": sentence(each.seen, list(seen.names.values())),
                    "text": sentence(each.advice),
                }
                for each in self._findings()
            ],
            "happened": [attrs.asdict(each) for each in happened[:HAPPENINGS_MAX]],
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

    def brief(self) -> dict[str, object]:
        """
        The cluster in a line, once a second for all open pages.

        It comes from what this member knows by itself and from the last survey; another
        one begins now and then as long as this is called.
        """
        seen = self._present()
        verdict = self._verdict(seen)
        leader = seen.leader()
        return {
            "time": seen.now,
            "index": self._member.v2.index,
            "revision": self._member.v3.revision,
            "members": len(seen.records),
            "well": sum(seen.answers(each.member_id) for each in seen.records),
            "leader": leader and leader["name"],
            "verdict": {
                "state": verdict.health.value,
                "title": verdict.title,
                "since": seen.leaderless_since,
            },
        }

    def happened(self, after: int) -> list[dict[str, object]]:
        """The happenings after a time in milliseconds since 1970, the oldest first."""
        return [
            attrs.asdict(each)
            for each in self._present().happenings()
            if each.time > after
        ]

    def _present(self) -> Overview:
        """The cluster as far as it is known without a question."""
        age = self._member.clock.seconds() - self._survey.asked
        if age >= SURVEY_SECONDS and not self._survey.turn.locked:
            asked = Deferred.fromCoroutine(self._survey.look(Window()))
            asked.addErrback(
                partial(
                    self._log.failure,
                    "error while polling the members' status for the web UI",
                )
            )
        own = SurveyAnswer(self._own.brief())
        return self._seen({**self._survey.latest, self._member.node.member_id: own})

    # -- both --------------------------------------------------------------------------

    def _seen(self, told: Mapping[int, SurveyAnswer]) -> Overview:
        return Overview(
            status=self._member.node.status(),
            records=self._member.cluster.members(),
            told=told,
            before=self._before[1],
            known=self._survey.known,
            now=self._member.now_ms,
            former=self._member.cluster.former,
        )

    def _verdict(self, seen: Overview) -> Verdict:
        """
        Judge; a problem that the checks found is said if all seems well.

        But not of a slow disk: it is judged by all syncs since a member started, and the
        cluster works all the same.
        """
        verdict = judge(seen.situation(self._member.config.disk_reserve_bytes))
        problems = [
            each
            for each in self._findings()
            if each.level.value == "problem" and each.about != "disk"
        ]
        if verdict.health is not Health.WELL or not problems:
            return verdict
        first = problems[0]
        title = sentence(first.seen, list(seen.names.values()))
        advice = sentence(first.advice)
        return Verdict(Health.WATCH, f"{title}.", f"{advice}.", verdict.spare)

    def _findings(self) -> Sequence[Finding]:
        """The findings of the last survey, problems first; none before there was one."""
        asked, found = self._checked
        if asked != self._survey.asked:
            # With a server that nobody looks at, the checks are never loaded.
            from kvd.frontend.ui.findings import findings  # noqa: PLC0415

            seen = self._seen(self._survey.latest)
            found = findings(seen, cluster_id=self._member.node.cluster_id)
            self._checked = self._survey.asked, found
        return found


def _lanes(seen: Overview, begin: int, end: int) -> list[dict[str, object]]:
    return [
        {
            "id": f"{member_id:x}",
            "name": seen.names[member_id],
            "spans": [
                {
                    "from": each.begin,
                    "to": each.end,
                    "what": each.state.value,
                    "term": each.term,
                }
                for each in clipped(lane, begin, end)
            ],
        }
        for member_id, lane in seen.lanes.items()
    ]
