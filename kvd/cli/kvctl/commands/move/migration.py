"""
Coordinates the migration of the v2 and v3 stores: checks, switchover and progress.

The *switchover* is the final phase, in which clients stop writing to the source.
"""

from collections.abc import Sequence
from typing import Final

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from kvd.base.completion import gather
from kvd.base.timers import Timers
from kvd.cli.kvctl.commands.move.migrator import (
    LOWER_REVISION_HARM,
    REVISION_MARGIN,
    StoreMigrator,
)
from kvd.cli.kvctl.commands.move.switchover import Phase
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.progress import ProgressCallback
from kvd.cli.kvctl.transfer.clients import Reporter
from kvd.cli.kvctl.transfer.v3_store import LeaseMirror, V3Store

_TICK_SECONDS: Final = 0.5
_REPORT_INTERVAL_SECONDS: Final = 5.0


@attrs.define(eq=False)
class Migration:
    """
    A migration of several stores from one cluster to another, or within one cluster.

    :param when_equal: True to start the switchover as soon as the target has caught up.
    :param advance: updates a progress bar for the store with the most work left. If
        None, status lines are printed instead.
    :param quiet_seconds: time without a write after which the writers count as stopped.
    :ivar read_only_seconds: duration of the switchover.
    """

    migrators: Sequence[StoreMigrator]
    _leases: LeaseMirror
    _clock: IReactorTime
    _report: Reporter
    _when_equal: bool = False
    _advance: ProgressCallback | None = None
    _quiet_seconds: float = 0.0
    read_only_seconds: float = attrs.field(default=0.0, init=False)
    _last_status: str = attrs.field(default="", init=False)
    _reported_seconds: float = attrs.field(default=0.0, init=False)
    _switched_seconds: float | None = attrs.field(default=None, init=False)

    async def prepare_target(self, *, delete_others: bool) -> None:
        """
        Check that the target cluster may be overwritten, and mark it as being migrated
        to.

        The mark is a special key, which identifies an interrupted migration. Clients
        may have written to the target since then, and their changes look the same as
        those that the source has made, so resuming also needs ``delete_others``.

        :param delete_others: True if the target's existing keys may be deleted or
            overwritten.
        :raises CommandError: if the target has keys and ``delete_others`` is false, or
            its revision cannot be raised above the source's.
        """
        unmarked = []
        for migrator in self.migrators:
            _, marker = await migrator.source.read_migration_marker()
            if marker:
                raise CommandError(
                    "move: the source is itself the target of an unfinished move; "
                    "check that --from and --to are not swapped"
                )
            _, mark = await migrator.target.read_migration_marker()
            if not mark:
                unmarked.append(migrator.target)
            if not delete_others and await migrator.target.has_keys():
                raise await _occupied_target_error(migrator, mark)
        for migrator in self.migrators:
            await migrator.target.write_migration_marker(
                await migrator.source.cluster_id()
            )
            # If the marker key just written to the target appears in the source, they
            # are the same cluster. Comparing cluster IDs would not work, because
            # clusters with equal initial configurations have equal IDs.
            _, marker = await migrator.source.read_migration_marker()
            if marker:
                await migrator.target.write_migration_marker("")
                raise CommandError("move: --from and --to are the same cluster")
        try:
            for migrator in self.migrators:
                await migrator.detect_import_support()
                await migrator.check_revision_gap()
        except CommandError:
            # A marker would present the target's own keys as an interrupted copy.
            for store in unmarked:
                await store.write_migration_marker("")
            raise

    async def run(self) -> None:
        """
        Migrate until the clusters are equal and writes to the source have stopped.

        Also return if some keys cannot be made equal.

        :raises ClientError: for an error that affects all keys.
        """
        self._reported_seconds = self._clock.seconds()
        if self._when_equal:
            self.request_switchover()
        renew = self._leases.renew_due_leases
        # If a periodic renewal of the target's leases fails, print the error and
        # continue. Only the final renewal, at the end of the migration, raises errors.
        timers = Timers(
            self._clock,
            lambda failure: self._report(f"failed to renew leases: {failure.value}"),
        )
        timers.every(_TICK_SECONDS, self._poll_progress, now=True)
        timers.every(_TICK_SECONDS, lambda: Deferred.fromCoroutine(renew()), now=True)
        try:
            await self._copy_leases()
            await self._move_keys()
            if self.is_equal:
                for migrator in self.migrators:
                    await migrator.target.write_migration_marker("")
        finally:
            timers.stop()
        self.read_only_seconds = self._clock.seconds() - (self._switched_seconds or 0)

    async def _move_keys(self) -> None:
        """
        Migrate all stores until the source has had no writes for ``quiet_seconds``.
        """
        moving = self.migrators
        while moving:
            await gather(it.run() for it in moving)
            since = max(
                self._switched_seconds or 0,
                *(migrator.compared_seconds for migrator in self.migrators),
            )
            left = since + self._quiet_seconds - self._clock.seconds()
            await deferLater(self._clock, max(0.0, left))
            await self._copy_leases()
            if self.is_equal:
                # The target's revision must end up above the source's. Every key or
                # lease that expires later advances the source's revision by one, so add
                # their number to the safety margin.
                expiring = sum(it.full_comparison.expiring for it in self.migrators)
                for migrator in self.migrators:
                    margin = REVISION_MARGIN + self._leases.count + expiring
                    await migrator.raise_revision_above_source(margin)
            await self._leases.renew_due_leases()
            has_lost, self._leases.has_lost = self._leases.has_lost, False
            # Repeat the migration of any store that was written to on the source while
            # the other stores were finishing, or of all stores if a lease expired only
            # on the target.
            moving = [
                migrator
                for migrator in self.migrators
                if has_lost or not await migrator.is_source_unchanged()
            ]

    async def _copy_leases(self) -> None:
        if any(isinstance(migrator.source, V3Store) for migrator in self.migrators):
            await self._leases.copy_all()

    @property
    def is_equal(self) -> bool:
        """
        True if the last comparison of source and target found every key copied exactly.
        """
        return not any(
            names.count
            for migrator in self.migrators
            for names in migrator.problem_keys
        )

    @property
    def summary(self) -> str:
        """
        One line that says whether the migration preserved revisions as well as keys.
        """
        if all(migrator.imports for migrator in self.migrators):
            return "keys, values and revisions match"
        if all(migrator.is_ahead for migrator in self.migrators):
            return "keys and values match, but revisions are not preserved"
        return "keys and values match, but revisions are LOWER than on the source"

    @property
    def warnings(self) -> list[str]:
        """Warnings about revisions that the target does not preserve."""
        lines = []
        for migrator in self.migrators:
            api = "v3" if isinstance(migrator.target, V3Store) else "v2"
            noun = "revision" if api == "v3" else "index"
            if not migrator.imports:
                kept = "revisions and versions" if api == "v3" else "indexes"
                lines.append(
                    f"{api}: the target does not preserve the {kept} of keys, only "
                    "their order; clients must read keys again before they compare or "
                    "watch them"
                )
            if not migrator.is_ahead:
                lines.append(
                    f"{api}: the target's {noun} stays LOWER than the source's, so "
                    f"{LOWER_REVISION_HARM}. Restart all clients and reset all stored "
                    "fencing tokens"
                )
            if not migrator.is_ahead and api == "v2":
                lines.append(
                    "v2: new in-order keys will sort before the migrated ones; drain "
                    "all queues before the switchover"
                )
        return list(dict.fromkeys(lines))

    def request_switchover(self) -> None:
        """
        Request the migration's final phase, in which clients stop writing to the
        source.

        The phase starts when all stores are ready for it.
        """
        for migrator in self.migrators:
            migrator.switchover.request()

    def _poll_progress(self) -> None:
        """
        Report progress, and start the final phase (switchover) if all stores are ready.
        """
        is_wanted = all(
            it.switchover.phase is Phase.PREPARING and it.switchover.is_ready
            for it in self.migrators
        )
        if is_wanted and self._switched_seconds is None:
            self._switched_seconds = self._clock.seconds()
            for line in self.warnings:
                self._report(f"warning: {line}")
            self._report("stop all clients that write to the source now")
            for migrator in self.migrators:
                migrator.switchover.start()
        steps = [migrator.progress for migrator in self.migrators]
        if self._advance is not None:
            self._advance(*max(steps, key=lambda step: step.total - step.done))
            return
        status = "; ".join(step.text for step in steps)
        now = self._clock.seconds()
        is_due = now - self._reported_seconds >= _REPORT_INTERVAL_SECONDS
        if is_due and status != self._last_status:
            self._last_status, self._reported_seconds = status, now
            self._report(status)


async def _occupied_target_error(migrator: StoreMigrator, mark: str) -> CommandError:
    """Explain why a target with keys is rejected, given the value of its marker."""
    name, source = migrator.target.display_name, migrator.source
    # Do not suggest resuming if the source is empty. It may have lost its keys, leaving
    # the target as the only copy.
    if mark == await source.cluster_id() and await source.has_keys():
        return CommandError(
            f"move: the target has keys from an unfinished move ({name}), and resuming "
            "would undo any writes of clients to the target, so nothing was written",
            hint="if no client has written to the target, resume with --delete-others",
        )
    return CommandError(
        f"move: the target already has keys ({name}), so nothing was written; "
        "use --delete-others to replace them"
    )
