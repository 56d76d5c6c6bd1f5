"""
Runs a Twisted service in only one of several processes at a time.

    python when_leader.py --endpoints http://127.0.0.1:2379 --name a

Copy ``WhenLeader`` into your application, and replace ``Reporter`` with your service.
"""

import argparse
import contextlib
import signal
import sys

from twisted.application.internet import TimerService
from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger, globalLogBeginner, textFileLogObserver

from kvd.client import Limits, LockLost, use_monotonic_clock
from kvd.client.recipes import Election
from kvd.client.v3 import Client

RETRY_SECONDS = 5
_log = Logger()


def kill_after(seconds):
    """Make the kernel kill this process, even if it is blocked. 0 cancels that."""
    signal.setitimer(signal.ITIMER_REAL, seconds)


class WhenLeader(Service):
    """
    Campaigns in an election, and runs a service while this process is the leader.

    :param make_service: called with the fencing token; returns an unstarted service.
    :param stop_seconds: how long the service may take to stop after leadership is
        lost, and how long it may block the reactor. The process is then killed. This
        must be less than the election's ``margin_seconds``.
    """

    def __init__(self, reactor, election, name, make_service, stop_seconds):
        self.name = name
        self._reactor = reactor
        self._election = election
        self._make_service = make_service
        self._stop_seconds = stop_seconds

    def startService(self):
        super().startService()
        self._finished = Deferred.fromCoroutine(self._run())

    def stopService(self):  # pyright: ignore
        super().stopService()
        self._waiting.cancel()
        return self._finished

    async def _wait(self, deferred):
        """Await a Deferred, which is canceled when this service stops."""
        self._waiting = deferred
        if not self.running:
            deferred.cancel()
        return await deferred

    async def _run(self):
        while self.running:
            try:
                # The block resigns only after the service has stopped.
                async with await self._wait(self._election.campaign(self.name)) as held:
                    await self._lead(held)
            except LockLost:
                continue  # the client has logged the loss
            except CancelledError:
                await self._election.withdrawn()
            except Exception:  # noqa: BLE001 -- the service may raise anything
                _log.failure("cannot lead; campaigning again soon")
                with contextlib.suppress(CancelledError):
                    await self._wait(deferLater(self._reactor, RETRY_SECONDS))

    async def _lead(self, held):
        def postpone_kill():
            if held.is_held:
                kill_after(self._stop_seconds)

        watchdog = LoopingCall(postpone_kill)
        watchdog.clock = self._reactor
        watchdog.start(self._stop_seconds / 8)
        try:
            await self._serve(held)
        finally:
            watchdog.stop()
            kill_after(0)

    async def _serve(self, held):
        service = self._make_service(held.token)
        try:
            service.startService()
            await self._wait(held.when_lost())
        finally:
            await maybeDeferred(service.stopService)


class Reporter(TimerService):
    """Prints a line every second, which starts with the fencing token."""

    def __init__(self, token):
        super().__init__(1, print, token, "works", flush=True)
        self._token = token

    def startService(self):
        print(self._token, "starts", flush=True)
        super().startService()

    def stopService(self):
        print(self._token, "stops", flush=True)
        return super().stopService()


def main(make_service=Reporter):
    from twisted.internet import reactor  # noqa: PLC0415 -- importing installs it

    parser = argparse.ArgumentParser()
    parser.add_argument("--endpoints", default="http://127.0.0.1:2379")
    parser.add_argument("--election", default="/elections/reporter")
    parser.add_argument("--name", required=True)
    parser.add_argument("--ttl", type=int, default=30)
    options = parser.parse_args()

    globalLogBeginner.beginLoggingTo(
        [textFileLogObserver(sys.stderr)],  # pyright: ignore
        redirectStandardIO=False,
    )
    use_monotonic_clock(reactor)
    # Short timeouts let a renewal try several members before leadership expires.
    limits = Limits(connect_seconds=options.ttl / 10, request_seconds=options.ttl / 6)
    client = Client(reactor, options.endpoints.split(","), limits=limits)
    margin = options.ttl / 3
    election = Election(
        client, options.election, ttl=options.ttl, margin_seconds=margin
    )
    service = WhenLeader(reactor, election, options.name, make_service, margin * 3 / 4)
    reactor.callWhenRunning(service.startService)
    reactor.addSystemEventTrigger("before", "shutdown", service.stopService)  # pyright: ignore
    reactor.run()  # pyright: ignore


if __name__ == "__main__":
    main()
