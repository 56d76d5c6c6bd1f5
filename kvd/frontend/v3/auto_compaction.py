"""Compacts the v3 store by itself, when the options ask for it."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Final

import attrs
from twisted.logger import Logger

from kvd.base.timers import Timers
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.failures import refusal_for
from kvd.replica.node.interfaces import Applied
from kvd.store.mvcc.accounts import member_request
from kvd.store.mvcc.messages import CompactionRequest, Request

HOUR: Final = 3600.0
REVISIONS_SECONDS: Final = 300.0
"""Time between two looks whether there are more revisions than are to be kept."""

# The revision is noted this many times in a period, or in an hour if the period is longer.
_PARTS: Final = 10


@attrs.define(eq=False, slots=False)
class AutoCompaction:
    """
    Compacts while this member leads: what is older than a period, or than some revisions.
    """

    _log = Logger()

    _context: ServiceContext

    def __attrs_post_init__(self) -> None:
        # History is kept up to an age, or up to a number of revisions; the unused limit is 0.
        self._period_seconds = self._context.config.compaction_period_seconds
        self._revisions = self._context.config.compaction_revisions
        # Revisions, and when they were new.
        self._noted: deque[tuple[float, int]] = deque()
        self._compacted = 0
        self._compacted_at = 0.0
        self._timers = Timers(
            self._context.clock, partial(refusal_for, doing="compacting")
        )

    def start(self) -> None:
        """Begin, if there is anything to do."""
        if self._period_seconds:
            seconds = min(self._period_seconds, HOUR) / _PARTS
        elif self._revisions:
            seconds = REVISIONS_SECONDS
        else:
            return
        self._compacted_at = self._context.clock.seconds()
        self._timers.every(seconds, self._look, now=True)

    def stop(self) -> None:
        """Compact no more."""
        self._timers.stop()

    def _look(self) -> None:
        revision = self._context.store.revision
        if self._revisions:
            self._compact(revision - self._revisions)
            return
        now = self._context.clock.seconds()
        self._noted.append((now, revision))
        due = now >= self._compacted_at + min(self._period_seconds, HOUR)
        old = 0
        while self._noted and self._noted[0][0] <= now - self._period_seconds:
            old = self._noted[0][1]
            if len(self._noted) == 1 or self._noted[1][0] > now - self._period_seconds:
                break
            self._noted.popleft()
        if due and old:
            self._compacted_at = now
            self._compact(old)

    def _compact(self, revision: int) -> None:
        if revision <= self._compacted or not self._context.member.status().is_leader:
            return
        request = Request(compaction=CompactionRequest(revision=revision))
        done = self._context.member.propose("v3", member_request(request))
        done.addCallback(self._done, revision).addErrback(refusal_for, "compacting")

    def _done(self, _: Applied, revision: int) -> None:
        """Remember what is compacted, by us or by others."""
        self._compacted = revision
        self._log.info(
            "compacted the v3 history up to revision {revision}", revision=revision
        )
