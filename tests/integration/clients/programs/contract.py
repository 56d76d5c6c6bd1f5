"""
Checks what happens to an application's code when it loses what it holds.

A case combines a recipe, a form, a style of work and an event. The program prints
``FAILED`` for each case that breaks the contract, and ``EXPECT`` for each loss that the
client must have reported on standard error. It configures no logging.
"""

import itertools
import secrets
import threading
import time
from contextlib import suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from portable import FOREVER, resolve, run
from twisted.logger import formatEvent, globalLogPublisher

from kvd.client import LockLost
from kvd.client.v3 import prefix

TTL = 18  # The first renewal, which notices a loss, comes after a third of this.
STEP_SECONDS = 0.5
STEPS_MAX = 60
# With all cases at once, a busy machine can fall more than a TTL behind.
CONCURRENT_CASES = 24

FORMS = {
    "lock": ("block", "decorator", "explicit"),
    "read_lock": ("block", "decorator", "explicit"),
    "write_lock": ("block", "decorator", "explicit"),
    "semaphore": ("block", "decorator", "explicit"),
    "election": ("block", "lead", "explicit"),
    "claim": ("block", "explicit"),
    "double_barrier": ("block", "explicit"),
    "lease": ("block", "explicit"),
}
STYLES = ("sleep", "request", "gather", "swallow", "wrap")
CANCELS = {
    "block": "cancels the code in a block",
    "decorator": "cancels a decorated function",
    "lead": "cancels the function of ``lead()``",
}
log_lines = []


class SlowHandler(BaseHTTPRequestHandler):
    def handle(self):
        with suppress(OSError):
            super().handle()

    def do_GET(self):
        time.sleep(STEP_SECONDS)
        self.wfile.write(b"HTTP/1.0 204 No Content\r\n\r\n")


class SlowServer(ThreadingHTTPServer):
    request_queue_size = 256


class WorkFailed(Exception):
    pass


class Case:
    """One use of a recipe. A subclass says what happens, and what must result."""

    ttl = FOREVER

    def __init__(self, flavor, client, port, recipe, form, style="sleep"):
        self.flavor, self.client, self.port = flavor, client, port
        self.recipe, self.form, self.style = recipe, form, style
        self.path = f"/contract/{secrets.token_hex(8)}"
        self.has_run = self.was_interrupted = False
        self.loss_line = None

    async def happen(self, held):
        """Run as the application's work."""
        raise NotImplementedError

    def expected(self):
        """Return the result or the name of the error, and whether work is canceled."""
        raise NotImplementedError

    @property
    def outcome_after_loss(self):
        if self.form == "explicit" or self.recipe == "lease":
            return "done"
        return "repeated" if self.form == "lead" else "LockLost"

    @property
    def is_canceled_by_loss(self):
        only_logs = self.outcome_after_loss == "done"
        return not only_logs and self.flavor.promises(CANCELS[self.form])

    async def check(self):
        """Run the case, and return the lines to print."""
        try:
            outcome = await self.flavor.cancelable(self._use_recipe)
        except self.flavor.cancellation:
            outcome = "canceled"
        except (LockLost, WorkFailed) as error:
            outcome = type(error).__name__
        except Exception as error:
            outcome = repr(error)
        lines = [f"EXPECT {self.loss_line}"] if self.loss_line else []
        found = outcome, self.was_interrupted, await self._leased_keys()
        if found != (expected := (*self.expected(), [])):
            name = type(self).__name__, self.recipe, self.form, self.style
            lines.append(f"FAILED {' '.join(name)}: {found}, not {expected}")
        return lines

    async def _use_recipe(self, cancel):
        flavor, self.cancel = self.flavor, cancel
        if self.recipe == "claim":
            await resolve(self.client.queue(self.path).put("item"))
        match self.form:
            case "block":
                return await flavor.block(self._resource(), self._work)
            case "decorator":
                return await resolve(self._resource()(flavor.function(self._work))())
            case "lead":
                election = self.client.election(self.path, ttl=self.ttl)
                return await resolve(election.lead("ann", flavor.function(self._work)))
        held = await flavor.open(self._resource())
        try:
            return await self._work(held)
        finally:
            await resolve(held.release())

    def _resource(self):
        client, path, ttl = self.client, self.path, self.ttl
        match self.recipe:
            case "semaphore":
                return client.semaphore(path, 2, ttl=ttl)
            case "election":
                return client.election(path, ttl=ttl).campaign("ann")
            case "claim":
                return client.queue(path, ttl=ttl).take()
            case "double_barrier":
                return client.double_barrier(path, 1, ttl=ttl).enter()
            case "lease":
                return client.lease(ttl)
        return getattr(client, self.recipe)(path, ttl=ttl)

    async def _work(self, held=None):
        if self.has_run:
            return "repeated"
        self.has_run = True
        if self.recipe == "lease":
            await resolve(self.client.put(f"{self.path}/key", "", lease=held))
        await self.happen(held)
        return "done"

    async def _leased_keys(self):
        listing = await resolve(self.client.range(prefix(f"{self.path}/")))
        return [kv for kv in listing if kv.lease]

    async def revoke(self):
        (kv,) = await self._leased_keys()
        subject = (
            f"lease {kv.lease:x}" if self.recipe == "lease" else f"key {kv.name!r}"
        )
        self.loss_line = f"lost the {subject}"
        send = partial(self.client.call, "lease/revoke", {"ID": kv.lease})
        await self._interruptibly(send)

    async def work_until_interrupted(self, is_enough=lambda: False):
        for _ in range(STEPS_MAX):
            if self.was_interrupted or is_enough():
                return
            await self._interruptibly(self._step)

    async def work_beyond_a_loss(self):
        await self.revoke()
        await self.work_until_interrupted(
            lambda: not self.is_canceled_by_loss and self.loss_line in log_lines
        )
        await self._interruptibly(self._step)

    async def be_canceled(self):
        self.was_interrupted = False
        await self._interruptibly(self.cancel)
        await self.work_until_interrupted()

    def _step(self):
        sleep = partial(self.flavor.sleep, STEP_SECONDS)
        if self.style == "request":
            return self.flavor.request(self.port)
        return self.flavor.gather(sleep, sleep) if self.style == "gather" else sleep()

    async def _interruptibly(self, function):
        try:
            await resolve(function())
        except BaseException:
            self.was_interrupted = True
            if self.style == "wrap":
                raise WorkFailed from None
            if self.style != "swallow":
                raise


class Kept(Case):
    async def happen(self, held):
        await self.flavor.sleep(0)

    def expected(self):
        return "done", False


class Lost(Case):
    ttl = TTL

    async def happen(self, held):
        await self.work_beyond_a_loss()

    def expected(self):
        return self.outcome_after_loss, self.is_canceled_by_loss


class LostSinceTheLastRenewal(Case):
    async def happen(self, held):
        await self.revoke()

    def expected(self):
        return self.outcome_after_loss, False


class LostAndReleasedEarly(LostSinceTheLastRenewal):
    async def happen(self, held):
        await self.revoke()
        await resolve(held.release())


class ReleasedEarly(Kept):
    async def happen(self, held):
        await resolve(held.release())


class LostAndFailed(Case):
    async def happen(self, held):
        await self.revoke()
        raise WorkFailed

    def expected(self):
        return "repeated" if self.form == "lead" else "WorkFailed", False


class Canceled(Case):
    async def happen(self, held):
        await self.be_canceled()

    def expected(self):
        return "canceled", True


class CanceledInVain(Canceled):
    def expected(self):
        succeeds = self.flavor.promises("swallows the caller's cancellation")
        return "done" if succeeds else "canceled", True


class LostAndCanceled(Canceled):
    ttl = TTL

    async def happen(self, held):
        style, self.style = self.style, "swallow"
        await self.work_beyond_a_loss()
        self.style = style
        await self.be_canceled()


def cases():
    """Yield the class, recipe, form and style of each case."""
    for recipe, forms in FORMS.items():
        for form, style in itertools.product(forms, STYLES):
            yield Lost, recipe, form, style
        events = Kept, LostSinceTheLastRenewal, LostAndFailed, Canceled, LostAndCanceled
        for form, event in itertools.product(forms, events):
            yield event, recipe, form, "sleep"
        yield ReleasedEarly, recipe, "block", "sleep"
        yield LostAndReleasedEarly, recipe, "block", "sleep"
    for event, style in itertools.product([Canceled, LostAndCanceled], STYLES[1:3]):
        yield event, "lock", "decorator", style
        yield event, "election", "lead", style
    yield CanceledInVain, "lock", "decorator", "swallow"
    yield CanceledInVain, "election", "lead", "swallow"


# -- The other rows of the table of differences ----------------------------------------


async def release_repeats_the_work(flavor, client, path):
    terms = []

    async def work(held):
        terms.append(held)
        while held.is_held and len(terms) == 1:
            await flavor.sleep(0.05)

    async def lead():
        await resolve(client.election(path).lead("ann", flavor.function(work)))

    async def release():
        while not terms:
            await flavor.sleep(0.05)
        await resolve(terms[0].release())

    await flavor.gather(lead, release)
    return len(terms) == 2


async def block_needs_await(flavor, client, path):
    opening = client.election(path).campaign("ann")
    await flavor.block(opening, resolve)
    return not hasattr(opening, "__aenter__")


async def watch_starts_early(flavor, client, path):
    async def write_and_read(watch):
        await resolve(client.put(path, "in the block"))
        return await resolve(watch.next())

    watch = client.watch(path)
    revision = await resolve(client.put(path, "before the block"))
    return (await flavor.block(watch, write_and_read)).revision == revision


DIFFERENCES = {
    "``held.release()`` from outside": release_repeats_the_work,
    "A block needs ``await``": block_needs_await,
    "A watch starts before": watch_starts_early,
}


async def main(flavor):
    globalLogPublisher.addObserver(
        lambda event: log_lines.append(formatEvent(event).partition(":")[0])
    )
    server = SlowServer(("127.0.0.1", 0), SlowHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    client = flavor.client()

    all_cases = [*cases()]

    async def check_share(first):
        lines = []
        for event, *combination in all_cases[first::CONCURRENT_CASES]:
            case = event(flavor, client, server.server_port, *combination)
            lines += await case.check()
        return lines

    shares = [partial(check_share, first) for first in range(CONCURRENT_CASES)]
    for line in itertools.chain(*await flavor.gather(*shares)):
        print(line)
    for words, observe in DIFFERENCES.items():
        found = await observe(flavor, client, f"/contract/{secrets.token_hex(8)}")
        if found != flavor.promises(words):
            print("FAILED", words)
    await resolve(client.close())


if __name__ == "__main__":
    run(main)
