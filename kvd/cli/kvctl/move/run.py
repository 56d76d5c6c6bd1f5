"""One move of all stores together: the check before it, the switch, and what is told."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs
from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from kvd.base.timers import Timers
from kvd.cli.kvctl.errors import Failed
from kvd.cli.kvctl.move.mover import MARGIN, PADDING_MAX, Mover
from kvd.cli.kvctl.progress import Advance
from kvd.cli.kvctl.transfer.record_writer import Store
from kvd.cli.kvctl.transfer.side import Tell
from kvd.cli.kvctl.transfer.v3_store import Leases, V3Store

_TICK_SECONDS: Final = 0.5
_TOLD_SECONDS: Final = 5.0


@attrs.define(eq=False)
class Move:
    """
    A move of several stores from one cluster to another, or within one.

    :param when_equal: True: switch as soon as the target has everything.
    :param advance: shows the progress of the store that has the most left; None: lines tell it.
    :param quiet_seconds: time without a write after which the writers count as stopped.
    :ivar read_only_seconds: time from the switch to the end.
    """

    movers: Sequence[Mover]
    _leases: Leases
    _clock: IReactorTime
    _tell: Tell
    _when_equal: bool = False
    _advance: Advance | None = None
    _quiet_seconds: float = 0.0
    read_only_seconds: float = attrs.field(default=0.0, init=False)
    _told: str = attrs.field(default="", init=False)
    _told_seconds: float = attrs.field(default=0.0, init=False)
    _switched_seconds: float | None = attrs.field(default=None, init=False)

    async def claim(self, *, delete_others: bool) -> None:
        """
        Check that the target has nothing to lose, and mark it as a copy of the source.

        :param delete_others: True if its other keys may be removed and overwritten.
        :raises Failed: it has keys that did not come by this move.
        """
        for mover in self.movers:
            if (await mover.source.marked())[1]:
                raise Failed(
                    "move: the source is itself the target of an unfinished move; "
                    "check that --from and --to are not swapped"
                )
            _, mark = await mover.target.marked()
            is_copy = mark == await mover.source.cluster_id()
            # A source without keys may have lost them, and the target is their only copy.
            may_go_on = delete_others or (is_copy and await _has_keys(mover.source))
            if not may_go_on and await _has_keys(mover.target):
                raise Failed(
                    f"move: the target already has keys ({mover.target.title}), so "
                    "nothing was written; use --delete-others to replace them"
                )
        for mover in self.movers:
            await mover.target.mark(await mover.source.cluster_id())
            # Ids do not tell: clusters with the same initial configuration have the same.
            if (await mover.source.marked())[1]:
                await mover.target.mark("")
                raise Failed("move: --from and --to are the same cluster")
        for mover in self.movers:
            await mover.choose_method()

    async def run(self) -> None:
        """
        Move, and return when both sides are equal and nobody writes, or cannot become equal.

        :raises ClientError: a refusal that concerns all keys.
        """
        self._told_seconds = self._clock.seconds()
        if self._when_equal:
            self.switch()
        renew = self._leases.renew
        # The end renews what is due once more, and fails if that is refused.
        timers = Timers(
            self._clock,
            lambda failure: self._tell(f"failed to renew leases: {failure.value}"),
        )
        timers.every(_TICK_SECONDS, self._tick, now=True)
        timers.every(_TICK_SECONDS, lambda: Deferred.fromCoroutine(renew()), now=True)
        try:
            await self._copy_leases()
            await self._move_keys()
            if self.is_equal:
                for each in self.movers:
                    await each.target.mark("")
        except FirstError as first:
            first.subFailure.raiseException()
        finally:
            timers.stop()
        self.read_only_seconds = self._clock.seconds() - (self._switched_seconds or 0)

    async def _move_keys(self) -> None:
        """Run all movers, until their sources were not written to for long enough."""
        moving = self.movers
        hidden = [each for each in moving[1:] if each.source.is_part]
        # The index of the v2 API's root counts the writes of hidden keys, too.
        watched = [each for each in moving if each not in hidden]
        while moving:
            # Hidden keys once more: they go with a directory that the root's mover makes anew.
            for movers in (moving, hidden):
                runs = [Deferred.fromCoroutine(each.run()) for each in movers]
                await gatherResults(runs, consumeErrors=True)
            since = max(
                self._switched_seconds or 0, *(e.compared_seconds for e in watched)
            )
            left = since + self._quiet_seconds - self._clock.seconds()
            await deferLater(self._clock, max(0.0, left))
            await self._copy_leases()
            if self.is_equal:
                # Each expiry on the source uses up a revision that its watchers see.
                expiring = sum(mover.complete.expiring for mover in self.movers)
                for mover in watched:
                    await mover.overtake(MARGIN + self._leases.count + expiring)
            await self._leases.renew()
            has_lost, self._leases.has_lost = self._leases.has_lost, False
            # The first that was done may have been written to until the last was.
            moving = [e for e in watched if has_lost or not await e.is_current()]

    async def _copy_leases(self) -> None:
        if any(isinstance(each.source, V3Store) for each in self.movers):
            await self._leases.copy()

    @property
    def is_equal(self) -> bool:
        """True if the last comparisons have found no difference, and no doubt."""
        return not any(names.count for each in self.movers for names in each.problems)

    @property
    def summary(self) -> str:
        """The result of a move that ended with equal keys."""
        if all(mover.imports for mover in self.movers):
            return "keys, values and revisions match"
        if all(mover.is_ahead for mover in self.movers):
            return "keys and values match, but revisions are not preserved"
        return "keys and values match, but revisions are LOWER than on the source"

    @property
    def warnings(self) -> list[str]:
        """Sentences on the revisions that the target does not preserve."""
        lines = []
        for mover in self.movers:
            api = "v3" if isinstance(mover.target, V3Store) else "v2"
            noun = "revision" if api == "v3" else "index"
            if not mover.imports:
                kept = "revisions and versions" if api == "v3" else "indexes"
                lines.append(
                    f"{api}: the target does not preserve the {kept} of keys, only "
                    "their order; clients must read keys again before they compare or "
                    "watch them"
                )
            if not mover.is_ahead:
                lines.append(
                    f"{api}: the target's {noun} stays LOWER than the source's, "
                    f"because raising it would take more than {PADDING_MAX} writes. "
                    "Fencing tokens will decrease, and resumed watches will miss "
                    "events. Restart all clients and reset all stored fencing tokens"
                )
            if not mover.is_ahead and api == "v2":
                lines.append(
                    "v2: new in-order keys will sort before the migrated ones; drain "
                    "all queues before the switchover"
                )
        return list(dict.fromkeys(lines))

    def switch(self) -> None:
        """Ask for the writers to stop, once all is ready; the move ends when they have."""
        for each in self.movers:
            each.is_preparing = True

    def _tick(self) -> None:
        """Begin the switch if all is ready for it, and say how far the move is."""
        is_wanted = all(each.is_preparing and each.is_ready for each in self.movers)
        if is_wanted and self._switched_seconds is None:
            self._switched_seconds = self._clock.seconds()
            for line in self.warnings:
                self._tell(f"warning: {line}")
            self._tell("stop all clients that write to the source now")
            for each in self.movers:
                each.is_switching = True
        if self._advance is not None:
            slowest = max(
                self.movers, key=lambda each: each.progress[1] - each.progress[0]
            )
            self._advance(*slowest.progress, str(slowest))
            return
        told = "; ".join(map(str, self.movers))
        now = self._clock.seconds()
        if told != self._told and now - self._told_seconds >= _TOLD_SECONDS:
            self._told, self._told_seconds = told, now
            self._tell(told)


async def _has_keys(store: Store) -> bool:
    return bool(await store.count()) or await anext(store.records(), None) is not None
