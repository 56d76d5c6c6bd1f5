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
from kvd.store.membership.directory_ids import UNKNOWN, BootstrapState, InitialMembers

RETRY_SECONDS: Final = 0.25
"""Time between two rounds of questions while a founder is missing."""

INITIAL_BACKOFF_SECONDS: Final = 0.02
"""Pause after the first round in which nothing new was heard; twice as long after the next."""

LOG_INTERVAL_SECONDS: Final = 10.0
"""Time between two log lines that name the missing founders."""

_MISSING_MEMBER_ADVICE: Final = (
    ". To start without a member, remove it from initial-cluster on all members and "
    "add it later. If the cluster has run before, this member's data is lost or not "
    "mounted (docs/clusters.rst, Replacing a lost disk)"
)


@attrs.define(kw_only=True, eq=False, slots=False)
class BootstrapAgreement:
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

    _bootstrap_list: InitialMembers
    _directory_id: int
    _others: Mapping[int, str]
    _query: Callable[[int], Deferred[BootstrapState]]
    _persist: Callable[[InitialMembers], Awaitable[None]]
    _on_waiting: Callable[[str], None]
    _clock: IReactorTime
    _member_id: int = attrs.field(init=False)
    _logged_at: float | None = attrs.field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        (self._member_id,) = self._bootstrap_list.directory_ids

    async def agree(self) -> InitialMembers:
        """
        Wait until this member may begin; returns the founders, the same on all of them.

        :raises DataLost: it must not, ever.
        """
        pause = INITIAL_BACKOFF_SECONDS
        while True:
            unreachable: dict[int, str] = {}
            states = await self._query_all_peers(unreachable)
            for state in states.values():
                if state.begun:
                    await self._persist(state.founders)
                    return state.founders
            if not unreachable and all(
                state.founders == self._bootstrap_list for state in states.values()
            ):
                return self._bootstrap_list
            merged = self._merge_lists(states)
            if merged is not None and merged != self._bootstrap_list:
                await self._persist(merged)
                self._bootstrap_list = merged
                pause = INITIAL_BACKOFF_SECONDS
                continue
            if unreachable:
                self._log_missing(unreachable)
            pause = RETRY_SECONDS if unreachable else min(2 * pause, RETRY_SECONDS)
            await deferLater(self._clock, pause)

    def _merge_lists(
        self, states: Mapping[int, BootstrapState]
    ) -> InitialMembers | None:
        """
        Put together what all say; None as long as a founder is missing everywhere.

        What others know of one that is silent here is good enough: the one that begins
        first has to hear all of them itself.
        """
        directory_ids: dict[int, int] = {}
        feature_level = self._bootstrap_list.feature_level
        for state in states.values():
            feature_level = min(feature_level, state.founders.feature_level)
            for member_id, directory_id in state.founders.directory_ids.items():
                known = directory_ids.get(member_id, UNKNOWN)
                directory_ids[member_id] = max(directory_id, known)
        for member_id, state in states.items():
            directory_ids[member_id] = state.founders.directory_ids.get(
                member_id, UNKNOWN
            )
        directory_ids[self._member_id] = self._directory_id
        if directory_ids.keys() != {self._member_id, *self._others}:
            return None
        return InitialMembers(directory_ids, feature_level)

    async def _query_all_peers(
        self, unreachable: dict[int, str]
    ) -> dict[int, BootstrapState]:
        """
        Ask all founders once; those without an answer are put into ``silent``, with the
        reason.
        """
        states: dict[int, BootstrapState] = {}

        def on_failure(failure: Failure, member_id: int) -> None:
            failure.trap(PeerError)
            unreachable[member_id] = failure.getErrorMessage()

        queries = [
            self._query(member_id)
            .addCallback(partial(states.__setitem__, member_id))
            .addErrback(on_failure, member_id)
            for member_id in self._others
        ]
        try:
            await gatherResults(queries, consumeErrors=True)
        except FirstError as first:
            first.subFailure.raiseException()
        finally:
            for query in queries:
                query.cancel()
        return states

    def _log_missing(self, unreachable: Mapping[int, str]) -> None:
        """Log the missing founders, at once and then from time to time."""
        now = self._clock.seconds()
        if self._logged_at is not None and now - self._logged_at < LOG_INTERVAL_SECONDS:
            return
        explanation = "a new cluster starts only when all of them are running"
        log = self._log.info
        if self._logged_at is not None:
            log = self._log.warn
            explanation += _MISSING_MEMBER_ADVICE
        self._logged_at = now
        self._on_waiting(
            " and ".join(self._others[peer_id] for peer_id in sorted(unreachable))
        )
        log(
            "waiting for initial members: {silent}; {begins}",
            begins=explanation,
            silent=", ".join(
                f"{self._others[member_id]} ({why})"
                for member_id, why in sorted(unreachable.items())
            ),
        )
