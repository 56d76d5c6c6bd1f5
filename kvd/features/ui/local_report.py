"""Builds this member's status report for its own web UI and for its peers."""

from collections.abc import Callable
from math import isnan
from typing import Final

import attrs

from kvd.base.process.allocator import resident_bytes
from kvd.base.process.logs import version_string
from kvd.features.ui.member_report import MemberReport
from kvd.features.ui.metric_rings import SampledMetric, SampleWindow
from kvd.features.ui.metric_sampler import MetricSampler
from kvd.features.ui.overview import OwnDurations
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.admin.status import ALARMS
from kvd.health.observations import Metrics
from kvd.store.mvcc.alarms import CORRUPT, NO_SPACE

MEDIAN_WINDOW_SECONDS: Final = 60


@attrs.frozen
class LocalReportBuilder:
    """
    A callable that builds this member's current status report.

    :param metrics: returns the values of the metrics listed in ``METRICS``.
    """

    _member: MemberContext
    _sampler: MetricSampler
    _metrics: Callable[[], Metrics]

    def __call__(self) -> MemberReport:
        """Build this member's full status report, including all metrics."""
        return self._build_report(self._metrics(), resident_bytes())

    @property
    def durations(self) -> OwnDurations:
        """How long ago this member's own situation last changed."""
        return self._sampler.durations

    def build_brief_report(self, last: MemberReport | None) -> MemberReport:
        """
        Build a reduced status report that is cheap enough to build every second.

        A full report takes milliseconds.

        :param last: the last full report, which supplies the metrics that are skipped.
        """
        status = self._member.node.status()
        metrics: dict[tuple[str, tuple[tuple[str, str], ...]], float] = {
            **(last.metrics if last else {}),
            ("kvd_disk_reserve_bytes", ()): self._member.config.disk_reserve_bytes,
            ("kvd_save_seconds", ()): self._member.node.driver.wal_write_seconds,
            ("kvd_out_of_space", ()): status.out_of_space,
        }
        if (free_bytes := self._member.node.disk_space.free_bytes) is not None:
            metrics["kvd_disk_free_bytes", ()] = free_bytes
        for progress in status.raft.progress:
            to = (("To", f"{progress.member_id:x}"),)
            lag = status.raft.last_index - progress.match
            metrics["kvd_follower_lag_entries", to] = lag
        return self._build_report(metrics, 0)

    def _build_report(self, metrics: Metrics, memory: int) -> MemberReport:
        status = self._member.node.status()
        raft = status.raft
        alarms = {ALARMS.get(kind, "") for _, kind in self._member.v3.alarms}
        now = self._member.now_ms
        serves = bool(status.leader) and not self._member.node.is_stalled
        return MemberReport(
            now=now,
            began=self._sampler.began,
            # etcd spells Raft roles without a hyphen.
            state=raft.role.value.replace("-", ""),
            leader=f"{status.leader:x}" if status.leader else "",
            term=raft.term,
            commit=raft.commit,
            applied=raft.applied,
            restoring=self._member.node.driver.is_restoring_snapshot,
            healthy=serves and ALARMS[CORRUPT] not in alarms,
            store_is_full=ALARMS[NO_SPACE] in alarms or status.out_of_space,
            version=self._member.config.reported_etcd_version,
            own_version=version_string(),
            memory=memory,
            sync_ms=self._median_fsync_ms(now // 1000),
            metrics=metrics,
        )

    def _median_fsync_ms(self, second: int) -> float | None:
        window = SampleWindow(1, second - MEDIAN_WINDOW_SECONDS, MEDIAN_WINDOW_SECONDS)
        samples = self._sampler.rings.read(window)
        known = sorted(
            value
            for value in samples.values_of(SampledMetric.SYNC_MS)
            if not isnan(value)
        )
        return round(known[len(known) // 2], 2) if known else None
