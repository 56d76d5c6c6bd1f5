"""
A process that starts calls of every recipe at fixed rates, whatever becomes of them.

Its arguments are the flavor, the endpoints, the directory of the certificates, the user
and the file for its status. The times in that file are those of ``time.monotonic``,
which all processes share.
"""

import asyncio
import json
import secrets
import sys
import time
import traceback
from collections import Counter
from pathlib import Path

from twisted.internet.defer import Deferred

from kvd.client import TLS, Limits, LockLost, NoResponse, OutcomeUnknown, recipes
from tests.integration.clients.programs.portable import Asyncio, Twisted, resolve

PASSWORD = "secret"
COUNTER = "/counter"
# The calls per second of each operation, in one process. Together with the members,
# four processes use about a third of one core.
RATES = {
    "read": 5,
    "count": 5,
    "publish": 1,
    **dict.fromkeys(("count_with_id", "write"), 0.5),
    **dict.fromkeys(("lock", "semaphore", "queue", "barrier"), 0.25),
    **dict.fromkeys(("read_write_lock", "lead", "double_barrier"), 0.125),
    **dict.fromkeys(("register", "subscribe", "configure", "lease"), 0.125),
}
TIMEOUT_SECONDS = 2
TICK_SECONDS = 0.02
REPORT_SECONDS = 0.2
# The documented outcomes of a call during an outage.
EXPECTED_ERRORS = NoResponse, OutcomeUnknown, LockLost, recipes.ClaimLost


async def nothing(*_):
    pass


class Operations:
    """One method for each name in ``RATES``. All processes share most paths."""

    def __init__(self, flavor, client, user):
        self._flavor = flavor
        self._client = client
        self._user = user
        self.counter_values = []

    async def read(self):
        await self._client.get("/key", timeout=TIMEOUT_SECONDS)

    async def write(self):
        await self._client.put("/key", "value", ttl=60, timeout=TIMEOUT_SECONDS)

    async def count(self):
        self.counter_values.append(await self._client.counter(COUNTER).add())

    async def count_with_id(self):
        await self._client.counter("/orders").add(operation=secrets.token_hex())

    async def publish(self):
        await self._client.topic("/news", retain_max=20).publish("text")

    async def subscribe(self):
        topic = self._client.topic(f"/topics/{self._user}")

        async def receive(subscription):
            await topic.publish("text")
            await subscription.next()

        await self._flavor.block(topic.subscribe(), receive)

    async def lock(self):
        await self._flavor.block(self._client.lock("/lock"), nothing)

    async def semaphore(self):
        await self._flavor.block(self._client.semaphore("/semaphore", 3), nothing)

    async def read_write_lock(self):
        await self._flavor.block(self._client.read_lock("/shared"), nothing)
        await self._flavor.block(self._client.write_lock("/shared"), nothing)

    async def lead(self):
        await self._client.election("/election").lead(self._user, nothing)

    async def queue(self):
        queue = self._client.queue("/queue")
        await queue.put("job")
        await self._flavor.block(queue.take(), lambda claim: resolve(claim.done()))

    async def barrier(self):
        barrier = self._client.barrier("/barrier")
        await barrier.block()
        await barrier.release()
        await barrier.wait()

    async def double_barrier(self):
        barrier = self._client.double_barrier(f"/steps/{secrets.token_hex()}", 2)

        async def take_part():
            await self._flavor.block(barrier.enter(), lambda it: resolve(it.leave()))

        await self._flavor.gather(take_part, take_part)

    async def register(self):
        registry, name = self._client.registry(), secrets.token_hex()
        await self._flavor.block(registry.register("web", name, "host:80"), nothing)
        await self._flavor.block(registry.instances("web"), nothing)

    async def configure(self):
        await self._flavor.block(self._client.config("/config", decode=str), nothing)

    async def lease(self):
        await self._flavor.block(self._client.lease(30), nothing)


class Load:
    """Starts the calls, and keeps the status file up to date."""

    def __init__(self, flavor, operations, status_file):
        self._flavor = flavor
        self._operations = operations
        self._status_file = status_file
        self._started = Counter()
        self._backlog = Counter()
        self._tasks = set()
        self._idle_at = 0.0
        self._succeeded_at = dict.fromkeys(RATES, 0.0)
        self._unexpected = []

    async def run(self):
        start = reported_at = time.monotonic()
        while True:
            now = time.monotonic()
            if self._started and not self._backlog.total():
                self._idle_at = now
            for name, rate in RATES.items():
                while self._started[name] < (now - start) * rate:
                    self._start(name)
            if now - reported_at >= REPORT_SECONDS:
                self._report()
                reported_at = now
            await self._flavor.sleep(TICK_SECONDS)

    def _start(self, name):
        self._started[name] += 1
        self._backlog[name] += 1
        if isinstance(self._flavor, Twisted):
            Deferred.fromCoroutine(self._call(name))
        else:
            self._tasks.add(task := asyncio.create_task(self._call(name)))
            task.add_done_callback(self._tasks.discard)

    async def _call(self, name):
        start = time.monotonic()
        try:
            await getattr(self._operations, name)()
        except EXPECTED_ERRORS:
            pass
        except Exception:
            self._unexpected.append(traceback.format_exc())
        else:
            self._succeeded_at[name] = max(start, self._succeeded_at[name])
        self._backlog[name] -= 1

    def _report(self):
        status = {
            "backlog": +self._backlog,
            "idle_at": self._idle_at,
            "succeeded_at": self._succeeded_at,
            "unexpected": self._unexpected[:3],
            "counter_values": self._operations.counter_values,
        }
        partial_file = self._status_file.with_suffix(".partial")
        partial_file.write_text(json.dumps(status))
        partial_file.replace(self._status_file)


def main(flavor_name, endpoints, certificates, user, status_file):
    async def run(flavor):
        client = flavor.client(limits=Limits(), auth=(user, PASSWORD))
        await Load(flavor, Operations(flavor, client, user), Path(status_file)).run()

    tls = TLS.from_files(
        ca_file=f"{certificates}/ca.pem",
        cert_file=f"{certificates}/client-anna.pem",
        key_file=f"{certificates}/client-anna.key",
    )
    {"asyncio": Asyncio, "twisted": Twisted}[flavor_name](endpoints, tls).run(run)


if __name__ == "__main__":
    main(*sys.argv[1:])
