"""Makes the report of this member, for its own page and for those of others."""

from __future__ import annotations

from collections.abc import Callable
from math import isnan
from typing import Final

import attrs

from kvd.base.process.allocator import resident_bytes
from kvd.base.process.logs import release
from kvd.frontend.admin.served_member import ServedMember
from kvd.frontend.admin.status import ALARMS
from kvd.frontend.ui.member_report import MemberReport, Metrics
from kvd.frontend.ui.metric_rings import Figure, Window
from kvd.frontend.ui.metric_sampler import FigureSampler

USUAL_SECONDS: Final = 60


@attrs.frozen
class OwnReport:
    """
    Makes the report of this member whenever it is called.

    :param metrics: reads those of ``METRICS``.
    """

    _member: ServedMember
    _sampler: FigureSampler
    _metrics: Callable[[], Metrics]

    def __call__(self) -> MemberReport:
        """Make it, with all metrics."""
        return self._make(self._metrics(), resident_bytes())

    def brief(self) -> MemberReport:
        """Make it with few metrics, for once a second: all of them take milliseconds."""
        status = self._member.node.status()
        metrics: dict[tuple[str, tuple[tuple[str, str], ...]], float] = {
            ("kvd_out_of_space", ()): status.out_of_space,
            ("kvd_disk_free_bytes", ()): self._member.node.disk_space.free_bytes or 0,
        }
        for each in status.raft.progress:
            to = (("To", f"{each.member_id:x}"),)
            lag = status.raft.last_index - each.match
            metrics["kvd_follower_lag_entries", to] = lag
        return self._make(metrics, 0)

    def _make(self, metrics: Metrics, memory: int) -> MemberReport:
        status = self._member.node.status()
        raft = status.raft
        alarms = {ALARMS.get(kind, "") for _, kind in self._member.v3.alarms}
        now = self._member.now_ms
        return MemberReport(
            now=now,
            began=self._sampler.history.began,
            role=raft.role.value.replace("-", ""),  # as etcd writes it
            leader=status.leader,
            term=raft.term,
            commit=raft.commit,
            applied=raft.applied,
            restoring=self._member.node.driver.is_restoring,
            healthy=bool(status.leader) and ALARMS[2] not in alarms,
            store_is_full=ALARMS[1] in alarms or status.out_of_space,
            version=self._member.config.reported_etcd_version,
            release=release(),
            memory=memory,
            sync_ms=self._usual_sync_ms(now // 1000),
            metrics=metrics,
            spans=self._sampler.history.spans,
            notes=self._sampler.history.notes,
        )

    def _usual_sync_ms(self, second: int) -> float | None:
        window = Window(1, second - USUAL_SECONDS, USUAL_SECONDS)
        samples = self._sampler.rings.read(window)
        known = sorted(each for each in samples.of(Figure.SYNC_MS) if not isnan(each))
        return round(known[len(known) // 2], 2) if known else None
