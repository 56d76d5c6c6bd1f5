"""
Runs the real recipes against an in-memory member, with faults that a seed chooses.

A trial has two phases. In the first, requests are lost or delayed, calls time out or
are canceled, and an operator deletes keys. In the second, nothing goes wrong, and all
workers must finish. ``models.py`` has the workers, and the rules that they must obey.

A lease that expires hides a key that was left behind. In half of the trials, the TTL is
therefore longer than the whole run. In the others, it is short enough to cause losses.
"""

import warnings
from functools import partial
from random import Random

from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.internet.task import deferLater

from kvd.client import Limits
from kvd.client.v3 import Delete, owned
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from kvd.testing import InMemoryMember, LeftoverWarning, WaitTimeout
from tests.unit.client.recipes.wire import FAULTS, LOSSES, Wire

PATH = "/model"
_SHORT_TTL = 2
_LONG_TTL = 120
_FAULT_SECONDS = 6.0
_DELAY_SECONDS_MAX = 3.0
_FINISH_SECONDS = 30.0
_LIMITS = Limits(connect_seconds=0.3, request_seconds=1.0, release_seconds=0.6)


class Violation(AssertionError):
    """The recipes did something that the model does not allow."""


class RandomWire(Wire):
    """
    A client's link to the member, which disturbs requests at random.

    :ivar disturbances: the number of requests that have been disturbed.
    :ivar client: the client that uses this link.
    """

    def __init__(self, trial):
        super().__init__(trial.member)
        self._trial = trial
        self._down_until_seconds = 0.0
        self.disturbances = 0
        self.client = trial.member.v3_client(http=self, limits=_LIMITS)

    def disconnect(self, seconds):
        """Disturb all requests for some time."""
        self._down_until_seconds = self._trial.member.seconds + seconds

    def request(self, method, url, **options):
        trial = self._trial
        send = partial(super().request, method, url, **options)
        is_down = trial.member.seconds < self._down_until_seconds
        if not trial.happens(1 if is_down else trial.fault_share):
            return send()
        self.disturbances += 1
        faults = ["lose request", "pause", "refuse"]
        if not is_down:
            faults = [*FAULTS, *LOSSES, "pause", "slow", "slow response"]
        fault, seconds = trial.random.choice(faults), trial.duration()
        if fault == "slow":
            return trial.sleep(seconds).addCallback(lambda _: send())
        if fault == "slow response":
            return send().addCallback(partial(trial.sleep, seconds))
        self.plan(fault)
        pending = send()
        if self._late:
            # A late request does the most harm after its retry has completed.
            seconds = trial.random.uniform(0, _DELAY_SECONDS_MAX / 3)
            trial.member.reactor.callLater(seconds, self._late.pop())
        return pending


class Trial:
    """
    One run of one seed.

    :ivar has_faults: True during the first phase.
    :ivar evictions: when the operator deleted a key, by the key's create revision.
    """

    def __init__(self, seed):
        self.seed = seed
        self.random = Random(seed)
        self.member = InMemoryMember(seed=seed)
        self.can_expire = seed % 2 == 1
        self.ttl = _SHORT_TTL if self.can_expire else _LONG_TTL
        self.fault_share = self.random.choice([0.05, 0.1, 0.2])
        self.has_faults = True
        self.evictions = {}
        self.operator = self.member.v3_client()
        self.wires = [RandomWire(self) for _ in range(2)]
        self._events = []

    # -- What workers and models use ---------------------------------------------------

    def happens(self, probability):
        """Decide whether a fault occurs. None does in the second phase."""
        return self.has_faults and self.random.random() < probability

    def duration(self):
        """Choose a time that is as likely to split a request as to outlast a TTL."""
        return _DELAY_SECONDS_MAX * 10 ** self.random.uniform(-3.5, 0)

    def sleep(self, seconds, result=None):
        return deferLater(self.member.reactor, seconds, lambda: result)

    def impatiently(self, pending, probability):
        """Possibly cancel a Deferred after a random time."""
        if self.happens(probability):
            self.member.reactor.callLater(self.duration(), pending.cancel)
        return pending

    def wait(self, wire, start):
        """Start a wait, which may get a timeout or be canceled."""
        if self.happens(0.3):
            timeout = self.random.choice([0, self.duration()])
            return wire.client.timeouts.limit_wait(start, timeout, writes=False)
        pending = start()
        if self.happens(0.7):
            self.member.reactor.callLater(self.duration(), self._abandon, wire, pending)
        return pending

    def _abandon(self, wire, pending):
        """Cancel a wait, and often let the first request to remove its key hang."""
        if not pending.called and self.happens(0.6):
            wire.outage = "pause"
            wire.disturbances += 1
        pending.cancel()
        wire.outage = None

    async def work(self, held):
        """Spend time as a holder, whose key the operator may delete meanwhile."""
        if self.happens(0.15):
            await self._evict(held)
            # This gives rivals time to finish, and the holder time to notice.
            await self.sleep(self.random.choice([0, 0.25, 1]) * _SHORT_TTL)
        elif self.can_expire and self.happens(0.15):
            await self.sleep(self.random.uniform(0.3, 1.2) * self.ttl)
        await self.sleep(self.random.uniform(0, 0.2))

    def read_keys(self, section=""):
        """Return the keys that the member has at this instant, by relative name."""
        start = f"{PATH}/{section}".encode()
        request = pb.RangeRequest(key=start, range_end=start + b"\xff")
        reader = self.member._host.parts.v3.reader
        found = run_to_completion(reader.evaluate_range(request))
        kvs = map(pb.KeyValue.FromString, found.records)
        return {kv.key.removeprefix(start).decode(): kv for kv in kvs}

    def has_key(self, held):
        return any(kv.create_revision == held.token for kv in self.read_keys().values())

    def record(self, event):
        self._events.append(f"{self.member.seconds:8.4f} {event}")

    def check(self, condition, problem):
        if not condition:
            raise Violation(problem)

    # -- Running -----------------------------------------------------------------------

    def run(self, model_class):
        """Run both phases. A failure has the seed and the latest events as a note."""
        try:
            self._run_phases(model_class(self))
        except Exception as problem:
            heading = f"{model_class.__name__}, seed {self.seed}, after these events:"
            problem.add_note("\n".join([heading, *self._events[-40:]]))
            raise
        finally:
            with warnings.catch_warnings(action="ignore", category=LeftoverWarning):
                self.member.close()

    def _run_phases(self, model):
        coroutines = [*model.workers(), self._direct(model)]
        tasks = [Deferred.fromCoroutine(coroutine) for coroutine in coroutines]
        everything = gatherResults(tasks, consumeErrors=True)
        try:
            self.member.result_of(everything, _FAULT_SECONDS + _FINISH_SECONDS)
        except FirstError as error:
            raise error.subFailure.value from None
        except WaitTimeout:
            raise Violation(f"stuck with the keys {[*self.read_keys()]}") from None
        finally:
            self.has_faults = False
            for task in tasks:
                task.cancel()
        self._wait_for_cleanup(model)

    async def _direct(self, model):
        """Cause the faults that do not belong to one request, and then stop all."""
        steps = 6
        for _ in range(steps):
            await self.sleep(_FAULT_SECONDS / steps)
            if self.happens(0.2):
                seconds = self.random.uniform(0, _DELAY_SECONDS_MAX)
                self.random.choice(self.wires).disconnect(seconds)
            if self.happens(0.2):
                await self.operator.compact(await self.operator.put("/other", ""))
        self.has_faults = False
        self.record("the faults stop")
        await self.sleep(_DELAY_SECONDS_MAX)
        await model.finish()

    async def _evict(self, held):
        self.record(f"the operator deletes the key of {held.token}")
        self.evictions[held.token] = self.member.seconds
        await self.operator.txn(when=[owned(held)], then=[Delete(held.key)])

    def _wait_for_cleanup(self, model):
        """Wait for removals in the background, but for far less than a long TTL."""
        for _ in range(_LONG_TTL // 8):
            if not model.leftovers():
                return
            self.member.advance(1)
        raise Violation(f"keys were left behind: {model.leftovers()}")
