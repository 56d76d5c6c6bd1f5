"""
Worker roles for the semaphore and the read-write lock, with each kind of client.

``TEST_CONTENTION_CLIENT`` selects the kind.
"""

import asyncio
import os
import time
from contextlib import contextmanager, suppress

from twisted.internet.threads import deferToThread

from kvd.client import LockLost, aio, recipes, sync
from tests.integration.contention.fault_injection import LOST_SHARE, FaultInjectionRun
from tests.integration.contention.program import LIMITS, RoleContext, drop_responses
from tests.integration.contention.roles import TIMES
from tests.integration.contention.settings import SEED

CLIENTS = ("twisted", "sync", "aio")
SLOTS = 2
STEP_SECONDS = 0.05
# For each method of the blocking client, the Twisted recipe and the arguments.
KINDS = {
    "semaphore": (recipes.Semaphore, "slots", SLOTS),
    "read_lock": (recipes.ReadLock, "rw"),
    "write_lock": (recipes.WriteLock, "rw"),
}
ROLES = [f"{__name__}:{kind}" for kind in KINDS]


def has_enough_holds(record) -> bool:
    """True if each live worker has held each lock, while the others kept contending."""
    alive = {note.who for note in record.of("begun")} - set(record.killed)
    return all(
        record.count("held", of=kind) >= 12
        and alive <= {note.who for note in record.of("confirmed", of=kind)}
        for kind in KINDS
    )


def run_workers(members, directory, roles, seconds):
    """Run four workers with faults for that long, and return their merged logs."""
    run = FaultInjectionRun(
        members,
        directory / "notes",
        seed=SEED,
        root=f"/{directory.name}",
        roles=roles,
        workers=4,
        seconds=seconds,
    )
    return run.run(has_enough_holds, lambda _: True)


def steps(work: RoleContext, kind: str, held):
    """Yield for each step of a holder's work, and log when it relied on the lock."""
    work.note("held", of=kind, token=held.token)
    try:
        for _ in range(work.random.randint(2, 8)):
            # The time comes first, because the process may be frozen at any point.
            now = time.monotonic()
            if not held.is_held:
                break
            work.note("confirmed", of=kind, token=held.token, time=now)
            yield
    finally:
        work.note("over", of=kind, token=held.token)


@contextmanager
def loss_must_raise():
    """Suppress ``LockLost``, and require it if False is added to the yielded list."""
    was_held = []
    with suppress(LockLost):
        yield was_held
        assert all(was_held), "a block succeeded after it had lost its lock"


def connect(work: RoleContext, module):
    client = module.Client(work.client.endpoints, limits=LIMITS)
    drop_responses(client._twisted_object, work.random, LOST_SHARE)
    return client


async def contend(work: RoleContext, kind: str) -> None:
    recipe, name, *limit = KINDS[kind]
    arguments = f"{work.root}/{name}", *limit

    def with_sync():
        with connect(work, sync) as client:
            acquire = getattr(client, kind)
            while not work.is_winding_down:
                with (
                    loss_must_raise() as was_held,
                    acquire(*arguments, **TIMES) as held,
                ):
                    for _ in steps(work, kind, held):
                        time.sleep(STEP_SECONDS)
                    was_held.append(held.is_held)

    async def with_aio():
        async with connect(work, aio) as client:
            while not work.is_winding_down:
                with loss_must_raise() as was_held:
                    async with getattr(client, kind)(*arguments, **TIMES) as held:
                        for _ in steps(work, kind, held):
                            await asyncio.sleep(STEP_SECONDS)
                        was_held.append(held.is_held)

    match os.environ.get("TEST_CONTENTION_CLIENT", "twisted"):
        case "sync":
            await deferToThread(with_sync)
        case "aio":
            await deferToThread(asyncio.run, with_aio())
        case "twisted":
            while not work.is_winding_down:
                with loss_must_raise() as was_held:
                    async with recipe(work.client, *arguments, **TIMES) as held:
                        for _ in steps(work, kind, held):
                            await work.pause(STEP_SECONDS, STEP_SECONDS)
                        was_held.append(held.is_held)


async def semaphore(work: RoleContext) -> None:
    await contend(work, "semaphore")


async def read_lock(work: RoleContext) -> None:
    await contend(work, "read_lock")


async def write_lock(work: RoleContext) -> None:
    await contend(work, "write_lock")


async def never_wait(work: RoleContext) -> None:
    """Plant a bug in this process: no contender sees the keys ahead of its own."""

    async def no_blockers(*_):
        return [], 0

    recipes.Lock._read_blockers = no_blockers
