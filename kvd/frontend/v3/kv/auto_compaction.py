"""Automatic compaction of the v3 history, by age or by number of revisions."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Final, NamedTuple

import attrs

from kvd.base.class_logger import ClassLogger
from kvd.base.timers import Timers
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.failures import translate_failure
from kvd.replica.node.interfaces import AppliedResult
from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.protobuf.messages import CompactionRequest, Request

HOUR: Final = 3600.0
REVISION_CHECK_SECONDS: Final = 300.0
"""Interval between compactions in revision mode."""

# Number of times per retention period that the current revision is sampled. If the
# period is longer than an hour, this is the number of samples per hour.
_SAMPLES_PER_PERIOD: Final = 10


class _Sample(NamedTuple):
    """The store's revision at a point in time."""

    time: float
    revision: int


@attrs.define(eq=False, slots=False)
class AutoCompaction:
    """Compacts old history periodically while this member is the leader."""

    _log = ClassLogger()

    _context: ServiceContext

    def __attrs_post_init__(self) -> None:
        # History is limited either by age or by number of revisions. The other limit is
        # 0.
        self._period_seconds = self._context.config.compaction_period_seconds
        self._revisions = self._context.config.compaction_revisions
        # Samples of (time, store revision), oldest first.
        self._revision_samples: deque[_Sample] = deque()
        self._compacted = 0
        self._compacted_at = 0.0
        self._timers = Timers(
            self._context.clock, partial(translate_failure, activity="compacting")
        )

    def start(self) -> None:
        """Start the compaction timer if automatic compaction is configured."""
        if self._period_seconds:
            seconds = min(self._period_seconds, HOUR) / _SAMPLES_PER_PERIOD
        elif self._revisions:
            seconds = REVISION_CHECK_SECONDS
        else:
            return
        self._compacted_at = self._context.clock.seconds()
        self._timers.every(seconds, self._compact_if_due, now=True)

    def stop(self) -> None:
        """Stop the compaction timer."""
        self._timers.stop()

    def _compact_if_due(self) -> None:
        revision = self._context.store.revision
        if self._revisions:
            self._compact(revision - self._revisions)
            return
        now = self._context.clock.seconds()
        self._revision_samples.append(_Sample(now, revision))
        due = now >= self._compacted_at + min(self._period_seconds, HOUR)
        samples, cutoff = self._revision_samples, now - self._period_seconds
        while len(samples) > 1 and samples[1].time <= cutoff:
            # Of the samples older than the retention period, keep only the newest.
            samples.popleft()
        old = samples[0].revision if samples[0].time <= cutoff else 0
        if due and old:
            self._compacted_at = now
            self._compact(old)

    def _compact(self, revision: int) -> None:
        if revision <= self._compacted or not self._context.member.status().is_leader:
            return
        request = Request(compaction=CompactionRequest(revision=revision))
        done = self._context.member.propose("v3", encode_internal_request(request))
        done.addCallback(self._on_compacted, revision).addErrback(
            translate_failure, "compacting"
        )

    def _on_compacted(self, _: AppliedResult, revision: int) -> None:
        """Remember that the history has been compacted up to ``revision``."""
        self._compacted = revision
        self._log.info(
            "compacted the v3 history up to revision {revision}", revision=revision
        )
