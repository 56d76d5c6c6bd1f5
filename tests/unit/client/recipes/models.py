"""
Workers that use locks, semaphores and queues at random, and the rules that judge them.

A model remembers every grant in a list, and compares each new one with all of them and
with the member's keys. It shares no code with the recipes. A key that the operator has
deleted is exempt from exclusion, because its holder cannot know of that at once.
"""

from contextlib import suppress
from itertools import count

import attrs
from twisted.internet.defer import CancelledError

from kvd.client import LockLost, NoResponse, OutcomeUnknown
from kvd.client.recipes import ClaimLost, Held, Queue, ReadLock, Semaphore, WriteLock
from tests.unit.client.recipes.trial import PATH

_GAVE_UP = CancelledError, TimeoutError, NoResponse, OutcomeUnknown


@attrs.define(eq=False)
class Grant:
    """
    A lock or claim that a worker has received.

    :ivar kind: the kind of lock, or the text of the claimed item.
    :ivar is_settled: True once ``done()`` has returned or reported a failure.
    :ivar has_tried_done: True if a call of ``done()`` may have removed the item.
    :ivar is_sure_of_done: True if ``done()`` succeeded although no request was lost.
    """

    held: Held
    kind: str
    is_settled: bool = False
    has_tried_done: bool = False
    is_sure_of_done: bool = False


class Model:
    """The rules that hold for everything that can be acquired and lost."""

    def __init__(self, trial):
        self.trial = trial
        self.check = trial.check
        self.grants = []

    def may_share(self, kinds):
        """Return True if grants of these kinds may be held together."""
        raise NotImplementedError

    async def finish(self):
        """Let the workers finish, once no delayed request is left."""

    def leftovers(self):
        return [*self.trial.read_keys()]

    def is_evicted(self, grant):
        return grant.held.token in self.trial.evictions

    def add_grant(self, held, kind):
        grant = Grant(held, kind)
        self.trial.record(f"{held.token} is granted: {kind}")
        self.check(held.is_held, f"{held.token} was already lost when it was granted")
        for earlier in self.grants:
            token = earlier.held.token
            self.check(token != held.token, f"the token {token} was issued twice")
        holders = [it for it in self.grants if it.held.is_held]
        kinds = [it.kind for it in holders if not self.is_evicted(it)]
        self.check(self.may_share([*kinds, kind]), f"{kind} is held with {kinds}")
        for earlier in self.grants:
            self.check(
                earlier.held.token < held.token or self.may_share([earlier.kind, kind]),
                f"the token went back from {earlier.held.token} to {held.token}",
            )
        self.grants.append(grant)
        self.check_key(grant)
        return grant

    def check_key(self, grant):
        """Check that a holder has its key, or that it cannot know better yet."""
        trial, held = self.trial, grant.held
        if held.is_held and not grant.has_tried_done and not trial.has_key(held):
            self.check(self.is_evicted(grant), f"{held.token} is held without its key")
            seconds = trial.member.seconds - trial.evictions[held.token]
            self.check(seconds < trial.ttl, f"{held.token} never noticed its loss")

    async def hold(self, grant, body):
        """Run a body in an ``async with`` block, and check how the block ends."""
        held = grant.held
        try:
            async with held:
                await body
                self.check_key(grant)
                must_report = self.must_report_loss(grant)
        except LockLost:
            self.trial.record(f"{held.token} is reported as lost")
            self.check(self.may_be_lost(grant), f"{held.token} was lost for no reason")
        else:
            self.trial.record(f"{held.token} is released")
            self.check(not must_report, f"the block hid the loss of {held.token}")

    def must_report_loss(self, grant):
        return not grant.held.is_held

    def may_be_lost(self, grant):
        return self.trial.can_expire or self.is_evicted(grant)


class LockModel(Model):
    """Readers and writers of one lock. An ordinary ``Lock`` is a writer."""

    kinds = "read", "write", "write"

    def __init__(self, trial):
        super().__init__(trial)
        self.limit = trial.random.randint(1, 3)

    def workers(self):
        return [self._contend(wire) for wire in self.trial.wires for _ in range(2)]

    def may_share(self, kinds):
        if set(kinds) == {"slot"}:
            return len(kinds) <= self.limit
        return len(kinds) == 1 or set(kinds) == {"read"}

    def _create_lock(self, client, kind):
        if kind == "slot":
            return Semaphore(client, PATH, self.limit, ttl=self.trial.ttl)
        lock_class = ReadLock if kind == "read" else WriteLock
        return lock_class(client, PATH, ttl=self.trial.ttl)

    async def _contend(self, wire):
        while self.trial.has_faults:
            await self._use_lock(wire)
            await self.trial.sleep(self.trial.duration() / 3)
        await self._use_lock(wire)

    async def _use_lock(self, wire):
        """Hold the lock for a while. Once the faults have stopped, never give up."""
        trial, held = self.trial, None
        kind = trial.random.choice(self.kinds)
        lock = self._create_lock(wire.client, kind)
        if not trial.has_faults:
            held = await lock.acquire()
        else:
            start = lock.try_acquire if trial.happens(0.15) else lock.acquire
            with suppress(*_GAVE_UP):
                held = await trial.wait(wire, start)
        if held is not None:
            grant = self.add_grant(held, kind)
            self._check_order(grant)
            await self.hold(grant, trial.work(held))

    def _check_order(self, grant):
        """Check that a holder has overtaken no key, not even an abandoned one."""
        keys, token = self.trial.read_keys(), grant.held.token
        ahead = [name for name, kv in keys.items() if kv.create_revision < token]
        kinds = [name.split("-")[0] if "-" in name else "write" for name in ahead]
        self.check(self.may_share([*kinds, grant.kind]), f"{token} overtook {ahead}")


class SemaphoreModel(LockModel):
    """A semaphore, whose path a writer sometimes locks as a whole."""

    kinds = *["slot"] * 7, "write"

    def workers(self):
        return [*super().workers(), self._contend(self.trial.wires[0])]


class QueueModel(Model):
    """
    Producers and consumers of one queue.

    :ivar puts: whether each ``put()`` has succeeded, by its text. It is None as long as
        that is unknown.
    """

    def __init__(self, trial):
        super().__init__(trial)
        self.attempts_max = trial.random.choice([None, None, 2])
        self.puts = {}
        self._numbers = count()
        self._consumers = [*trial.wires, trial.wires[0]]

    def workers(self):
        producers = map(self._produce, self.trial.wires)
        return [*producers, *map(self._consume, self._consumers)]

    def may_share(self, kinds):
        return len(set(kinds)) == len(kinds)

    def leftovers(self):
        return [
            name for name in self.trial.read_keys() if not name.startswith("failed/")
        ]

    async def finish(self):
        """Wait for the queue to drain, and give each consumer one last item."""
        while self.trial.read_keys("items/"):
            await self.trial.sleep(0.5)
        self._check_nothing_is_lost()
        for _ in self._consumers:
            await self._put(self._create_queue(self.trial.operator), "last")

    def must_report_loss(self, grant):
        # A canceled ``done()`` ends the claim without a loss if it removed the item.
        may_be_finished = grant.has_tried_done and not self.is_evicted(grant)
        if may_be_finished and grant.kind not in self._texts("items/"):
            return False
        return not (grant.held.is_held or grant.is_settled)

    def may_be_lost(self, grant):
        # A renewal cannot tell that a canceled ``done()`` has removed the claim.
        is_possible = super().may_be_lost(grant) or grant.has_tried_done
        return is_possible and not grant.is_settled

    def _create_queue(self, client):
        return Queue(client, PATH, ttl=self.trial.ttl, attempts_max=self.attempts_max)

    def _texts(self, section):
        return [
            kv.value.decode().split()[-1]
            for kv in self.trial.read_keys(section).values()
        ]

    def _grants_of(self, text):
        return [grant for grant in self.grants if grant.kind == text]

    async def _produce(self, wire):
        queue = self._create_queue(wire.client)
        while self.trial.has_faults:
            await self._put(queue, "item")
            await self.trial.sleep(self.trial.random.uniform(0, 1.2))

    async def _put(self, queue, label):
        text = f"{label}-{next(self._numbers)}"
        self.puts[text] = None
        try:
            await self.trial.impatiently(queue.put(text), 0.2)
        except NoResponse:
            self.puts[text] = False
        except CancelledError, OutcomeUnknown:
            pass
        else:
            self.puts[text] = True
        self.trial.record(f"the put of {text} has succeeded: {self.puts[text]}")

    async def _consume(self, wire):
        queue = self._create_queue(wire.client)
        while True:
            try:
                claim = await self.trial.wait(wire, queue.take)
            except _GAVE_UP:
                await self.trial.sleep(self.trial.duration() / 3)
                continue
            grant = self.add_grant(claim, claim.item.text)
            self._check_delivery(grant)
            await self.hold(grant, self._process(wire, grant))
            if grant.kind.startswith("last"):
                return

    async def _process(self, wire, grant):
        trial = self.trial
        await trial.work(grant.held)
        self.check_key(grant)
        if grant.held.is_held and not self.is_evicted(grant):
            self.check(grant.kind in self._texts("items/"), f"{grant.kind} is gone")
        if trial.happens(0.2):
            return
        grant.has_tried_done = True
        if trial.happens(0.25):
            wire.disconnect(trial.duration())
        try:
            await self._complete(wire, grant)
        except CancelledError:
            trial.record(f"done() of {grant.held.token} is canceled")
            await trial.work(grant.held)

    async def _complete(self, wire, grant):
        text, token, disturbances = grant.kind, grant.held.token, wire.disturbances
        try:
            await self.trial.impatiently(grant.held.done(), 0.5)
        except (ClaimLost, NoResponse, OutcomeUnknown) as problem:
            self.trial.record(f"done() of {token} raises {type(problem).__name__}")
            self.check(self.may_be_lost(grant), f"done() of {token} gave up")
            self.check(not grant.held.is_held, f"{token} is held after done() failed")
            if not isinstance(problem, OutcomeUnknown):
                grant.has_tried_done = False
        else:
            self.trial.record(f"done() of {token} succeeds")
            self.check(text not in self._texts("items/"), f"{text} outlived done()")
            # After a lost request, a worker cannot tell who has removed the item.
            grant.is_sure_of_done = wire.disturbances == disturbances
            sure = [it for it in self._grants_of(text) if it.is_sure_of_done]
            self.check(len(sure) <= 1, f"{text} was acknowledged twice")
        grant.is_settled = True

    def _check_delivery(self, grant):
        text, attempts = grant.kind, grant.held.item.attempts
        self.check(text in self._texts("items/"), f"{text} is not in the queue")
        deliveries = len(self._grants_of(text))
        # An attempt that no worker received is undone, unless its claim expires first.
        is_exact = attempts == deliveries
        self.check(
            is_exact or (self.trial.can_expire and attempts > deliveries),
            f"delivery {deliveries} of {text} counts as attempt {attempts}",
        )
        self.check(attempts <= (self.attempts_max or attempts), f"{text} never fails")

    def _check_nothing_is_lost(self):
        failed = self._texts("failed/")
        for text, has_succeeded in self.puts.items():
            grants = self._grants_of(text)
            if has_succeeded is False:
                self.check(not grants, f"{text} was delivered although its put failed")
            elif (has_succeeded or grants) and text not in failed:
                is_finished = grants and grants[-1].has_tried_done
                self.check(is_finished, f"{text} is gone, but nobody has finished it")
