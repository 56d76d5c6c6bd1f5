"""
The worker process of the contention tests: ``python -m ...program SETTINGS``.

It runs all of its roles concurrently until it receives SIGTERM.
"""

import importlib
import json
import os
import random
import signal
import sys
import time
import traceback
from collections.abc import Awaitable, Callable
from pathlib import Path

from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import LoopingCall, deferLater

from kvd.client import Limits
from kvd.client.v3 import Client
from kvd.net.http_client import ResponseLostError
from tests.integration.contention.record import PULSE_SECONDS, STALL_SECONDS, WorkerLog

LIMITS = Limits(request_seconds=1.5, connect_seconds=1.0)
WIND_DOWN = "wind-down"
"""Name of the file whose existence signals that fault injection has stopped."""


def drop_responses(client: Client, rng: random.Random, share: float) -> None:
    """
    Make a client lose some responses to writes that were executed.

    :param share: the fraction of write responses to drop.
    """
    send = client._transport.send

    async def send_or_lose(endpoint, request):
        response = await send(endpoint, request)
        if (request.changes or not request.idempotent) and rng.random() < share:
            raise ResponseLostError("the test dropped the response")
        return response

    client._transport.send = send_or_lose


class WorkerStopping(Exception):
    """Raised from a wait when the worker is shutting down."""


class RoleContext:
    """
    The context passed to each worker role.

    :ivar over: True once the worker is shutting down.
    :ivar random: the role's own seeded random generator.
    :ivar who: the process's ID, made of ``name`` and a restart counter.
    :ivar peers: the names of all workers, including this one.
    :ivar root: the directory that contains all keys of the run.
    """

    def __init__(
        self, client: Client, history: WorkerLog, settings: dict, role: str
    ) -> None:
        self.client = client
        self.reactor = reactor
        self.note = history.note
        self.who = settings["who"]
        self.name = self.who.partition(".")[0]
        self.peers = settings["peers"]
        self.root = settings["root"]
        self.random = random.Random(f"{settings['seed']} {self.who} {role}")
        self.over = False
        self._wind_down_file = Path(settings["directory"]) / WIND_DOWN
        self._waiting: set[Deferred] = set()

    @property
    def is_winding_down(self) -> bool:
        """True once fault injection has stopped, so roles should start no new work."""
        return self._wind_down_file.exists()

    def end(self) -> None:
        self.over = True
        for waited in tuple(self._waiting):
            waited.cancel()

    async def wait_or_stop[T](self, waited: Deferred[T]) -> T:
        """
        Await a Deferred, canceling it if the worker shuts down.

        :raises WorkerStopping: if the worker is shutting down.
        """
        if self.over:
            waited.cancel()
        self._waiting.add(waited)
        try:
            return await waited
        except BaseException as problem:
            if self.over:
                raise WorkerStopping from problem
            raise
        finally:
            self._waiting.discard(waited)

    async def pause(self, least_seconds: float, most_seconds: float) -> None:
        seconds = self.random.uniform(least_seconds, most_seconds)
        await self.wait_or_stop(deferLater(reactor, seconds))


Role = Callable[[RoleContext], Awaitable[None]]


async def run_role(name: str, work: RoleContext) -> None:
    """Run one role to completion, and log any unexpected exception."""
    try:
        module, _, function = name.partition(":")
        role: Role = getattr(importlib.import_module(module), function)
        await role(work)
    except WorkerStopping:
        pass
    except Exception:
        work.note("broke", role=name, how=traceback.format_exc())


class StallDetector:
    """Logs when the process was suspended, and exits if the parent process dies."""

    def __init__(self, history: WorkerLog) -> None:
        self._book = history
        self._parent = os.getppid()
        self._last = time.monotonic()
        self._stalled = False

    def beat(self) -> None:
        last, self._last = self._last, time.monotonic()
        if self._last - last > STALL_SECONDS:
            self._book.note("stalled", since=last)
            self._stalled = True
        elif self._stalled:
            self._book.note("awake")
            self._stalled = False
        if os.getppid() != self._parent:
            os._exit(1)


def main(settings: dict) -> None:
    history = WorkerLog(Path(settings["directory"]), settings["who"])
    client = Client(reactor, settings["urls"], limits=LIMITS)
    rng = random.Random(f"{settings['seed']} {settings['who']} answers")
    drop_responses(client, rng, settings["lost_share"])
    works = [RoleContext(client, history, settings, role) for role in settings["roles"]]
    ended = []

    def end(*_: object) -> None:
        if not ended:
            ended.append(True)
            for work in works:
                reactor.callFromThread(work.end)

    async def live() -> None:
        history.note("begun")
        await gatherResults(
            Deferred.fromCoroutine(run_role(role, work))
            for role, work in zip(settings["roles"], works, strict=True)
        )
        await client.close()
        history.note("ended")
        reactor.stop()

    signal.signal(signal.SIGTERM, end)
    reactor.callWhenRunning(lambda: Deferred.fromCoroutine(live()))
    LoopingCall(StallDetector(history).beat).start(PULSE_SECONDS)
    reactor.run(installSignalHandlers=False)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
