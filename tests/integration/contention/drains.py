"""Worker roles that register and drain an instance, and their checker."""

from collections.abc import Sequence
from contextlib import suppress

from kvd.client import NoResponse, OutcomeUnknown
from kvd.client.recipes import ServiceRegistry
from kvd.client.v3 import Delete, Put, absent, unchanged
from tests.integration.contention.history_recorder import HistoryEvent
from tests.integration.contention.program import RoleContext
from tests.integration.contention.roles import IS_CURRENT_RELEASE, TIMES

MARKER = '{"drained":"test"}'


async def register_again_and_again(work: RoleContext) -> None:
    """Keep restarting the registration of this worker's instance."""
    registry = ServiceRegistry(work.client, f"{work.root}/services", **TIMES)
    while True:
        registering = registry.register("web", work.name, "10.0.0.1:80")
        async with await work.wait_or_stop(registering):
            await work.pause(0.2, 2.0)
            while work.is_winding_down:
                await work.pause(1.0, 1.0)


async def toggle_drain(work: RoleContext) -> None:
    """Drain and undrain this worker's instance as kvctl does, and end undrained."""
    key = f"{work.root}/services/web/{work.name}"
    # This write lets the checker tell an undrain from any other deletion.
    receipt = Put(f"{work.root}/undrains/{work.name}", "")
    while IS_CURRENT_RELEASE:
        await work.pause(0.2, 1.5)
        with suppress(NoResponse, OutcomeUnknown):
            seen = await work.wait_or_stop(work.client.get(key))
            is_drained = seen is not None and seen.text == MARKER
            if is_drained or not work.is_winding_down:
                when = [absent(key) if seen is None else unchanged(seen)]
                then = [Delete(key), receipt] if is_drained else [Put(key, MARKER)]
                if await work.wait_or_stop(work.client.txn(when=when, then=then)):
                    work.note("undrained" if is_drained else "drained")


def check_drains(history: Sequence[HistoryEvent], root: str) -> list[str]:
    """Check that nothing but an undrain changes a key that holds a marker."""
    undrains = {it.revision for it in history if it.key.startswith(f"{root}/undrains/")}
    problems, drained = [], set()
    for event in history:
        if event.key in drained and event.revision not in undrains:
            problems.append(f"a marker was replaced by {event}")
        drained.discard(event.key)
        if event.value == MARKER:
            drained.add(event.key)
    return problems
