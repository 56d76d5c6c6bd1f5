"""
Decides when a member without data may found its cluster.

A member that finds its data folder empty is new, or has lost its disk, and cannot know
which. Had it taken part before, it would have forgotten its votes and what it
acknowledged, and could bring the cluster to lose a write. So it asks the other
founders, and waits until all of them know the same of each other.
``docs/design/founding.rst`` shows why that is enough.
"""

# Twisted leaves Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

import attrs
from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.errors import PeerError
from kvd.store.membership.folders import UNKNOWN, Founders, FounderState

RETRY_SECONDS: Final = 0.25
"""Time between two rounds of questions while a founder is missing."""

AGREE_SECONDS: Final = 0.02
"""Pause after the first round in which nothing new was heard; twice as long after the next."""

LOG_SECONDS: Final = 10.0
"""Time between two log lines that name the missing founders."""

_WAYS_OUT: Final = (
    ". To start without a member, remove it from initial-cluster on all members and "
    "add it later. If the cluster has run before, this member's data is lost or not "
    "mounted (docs/clusters.rst, Replacing a lost disk)"
)


@attrs.define(kw_only=True, eq=False, slots=False)
class Founding:
    """
    Asks the other founders, round after round, until this member may begin.

    Founders tell each other those that they know: first themselves alone, then all. This
    one may begin when all others know the same as itself, or when one that has begun knows
    its data folder from the founding.

    :param founders: this member alone, as it has told the others so far.
    :param folder_id: id of its data folder. The others are told once all founders were there:
        before that, the folder may be copied (with the image of a machine), and its id
        would not say any more whose it is.
    :param others: the other founding members, and what the log calls them.
    :param ask: a question to one of them. Fails with :class:`PeerError` when there is no
        answer, whatever the reason, and with :class:`DataLost` when the answer is that
        this member has taken part before, with another folder, or was removed.
    :param waiting: told which founders are missing, in words.
    :param keep: writes the founders down durably, and tells them to the others from then on.
    """

    _log = Logger()

    _founders: Founders
    _folder_id: int
    _others: Mapping[int, str]
    _ask: Callable[[int], Deferred[FounderState]]
    _keep: Callable[[Founders], Awaitable[None]]
    _waiting: Callable[[str], None]
    _clock: IReactorTime
    _member_id: int = attrs.field(init=False)
    _logged_at: float | None = attrs.field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        (self._member_id,) = self._founders.folder_ids

    async def agree(self) -> Founders:
        """
        Wait until this member may begin; returns the founders, the same on all of them.

        :raises DataLost: it must not, ever.
        """
        pause = AGREE_SECONDS
        while True:
            silent: dict[int, str] = {}
            states = await self._round(silent)
            for state in states.values():
                if state.begun:
                    await self._keep(state.founders)
                    return state.founders
            if not silent and all(
                state.founders == self._founders for state in states.values()
            ):
                return self._founders
            heard = self._heard(states)
            if heard is not None and heard != self._founders:
                await self._keep(heard)
                self._founders = heard
                pause = AGREE_SECONDS
                continue
            if silent:
                self._log_missing(silent)
            pause = RETRY_SECONDS if silent else min(2 * pause, RETRY_SECONDS)
            await deferLater(self._clock, pause)

    def _heard(self, states: Mapping[int, FounderState]) -> Founders | None:
        """
        Put together what all say; None as long as a founder is missing everywhere.

        What others know of one that is silent here is good enough: the one that begins
        first has to hear all of them itself.
        """
        folder_ids: dict[int, int] = {}
        feature_level = self._founders.feature_level
        for state in states.values():
            feature_level = min(feature_level, state.founders.feature_level)
            for member_id, folder_id in state.founders.folder_ids.items():
                known = folder_ids.get(member_id, UNKNOWN)
                folder_ids[member_id] = max(folder_id, known)
        for member_id, state in states.items():
            folder_ids[member_id] = state.founders.folder_ids.get(member_id, UNKNOWN)
        folder_ids[self._member_id] = self._folder_id
        if folder_ids.keys() != {self._member_id, *self._others}:
            return None
        return Founders(folder_ids, feature_level)

    async def _round(self, silent: dict[int, str]) -> dict[int, FounderState]:
        """
        Ask all founders once; those without an answer are put into ``silent``, with the
        reason.
        """
        states: dict[int, FounderState] = {}

        def failed(failure: Failure, member_id: int) -> None:
            failure.trap(PeerError)
            silent[member_id] = failure.getErrorMessage()

        questions = [
            self._ask(member_id)
            .addCallback(partial(states.__setitem__, member_id))
            .addErrback(failed, member_id)
            for member_id in self._others
        ]
        try:
            await gatherResults(questions, consumeErrors=True)
        except FirstError as first:
            first.subFailure.raiseException()
        finally:
            for question in questions:
                question.cancel()
        return states

    def _log_missing(self, silent: Mapping[int, str]) -> None:
        """Log the missing founders, at once and then from time to time."""
        now = self._clock.seconds()
        if self._logged_at is not None and now - self._logged_at < LOG_SECONDS:
            return
        begins = "a new cluster starts only when all of them are running"
        log = self._log.info
        if self._logged_at is not None:
            log = self._log.warn
            begins += _WAYS_OUT
        self._logged_at = now
        self._waiting(" and ".join(self._others[each] for each in sorted(silent)))
        log(
            "waiting for initial members: {silent}; {begins}",
            begins=begins,
            silent=", ".join(
                f"{self._others[member_id]} ({why})"
                for member_id, why in sorted(silent.items())
            ),
        )
