"""
Plants realistic bugs in the recipes, and requires ordinary seeds to find each.

Each row has a function that plants the bug, the model to run, and the violation that it
must report.
"""

import gc
import re

import attrs
import pytest
from twisted.internet.defer import CancelledError, succeed

from kvd.client import ClientError, v3
from kvd.client.core import renewal
from kvd.client.core.abandoned_keys import finish_removing
from kvd.client.deferreds import with_cleanup
from kvd.client.recipes import Claim, Queue, Semaphore, leased_key, lock
from kvd.client.recipes.leased_key import LeasedKey
from kvd.client.recipes.lock import FairLock, Group
from tests.unit.client.recipes.models import LockModel, QueueModel, SemaphoreModel
from tests.unit.client.recipes.trial import Trial, Violation

pytestmark = pytest.mark.slow

SEEDS_MAX = 200


def reader_skips_its_abandoned_key_without_looking_behind_it(patch):
    async def read_rivals(self, key, abandoned):
        blockers, _ = await self._read_blockers(key)
        if any(kv.lease in abandoned for kv in blockers):
            await finish_removing(abandoned.values())
        return [kv for kv in blockers if kv.lease not in abandoned]

    patch.setattr(FairLock, "_read_rivals", read_rivals)


def waiter_takes_the_lock_when_the_key_ahead_is_deleted(patch):
    async def wait_once(self, waiter, key, holder):
        blockers, revision = await self._read_blockers(key)
        if blockers:
            watch = self._client.watch(blockers[0].key, after=revision)
            await with_cleanup(watch.close, watch.next())

    patch.setattr(FairLock, "_wait_for_turn", wait_once)


def canceled_attempt_keeps_its_key(patch):
    async def attempt_with_key(client, path, settings, attempt):
        key = LeasedKey(client.retries, settings, client, path)
        await key.take_lease()
        try:
            return await attempt(key)
        except ClientError:
            await key.stop_and_remove()
            raise

    patch.setattr(leased_key, "attempt_with_key", attempt_with_key)


def lease_is_reused_after_a_write_without_a_response(patch):
    write = LeasedKey.write

    async def optimistic(self, txn):
        try:
            return await write(self, txn)
        finally:
            self._is_recyclable = True

    patch.setattr(LeasedKey, "write", optimistic)


def release_is_not_retried(patch):
    patch.setattr(renewal, "remove_with_retries", lambda _, __, request: request({}))


def renewal_checks_the_lease_but_not_the_key(patch):
    async def renew(self):
        return await self._client.leases.keep_alive(self.lease_id, self._ttl)

    patch.setattr(LeasedKey, "_renew", renew)


def semaphore_has_one_slot_too_many(patch):
    group = property(lambda self: Group(f"slot-{self._limit}-", self._limit + 1))
    patch.setattr(Semaphore, "_group", group)


def semaphore_counts_only_its_own_keys(patch):
    ranges_around = lock.ranges_around
    patch.setattr(
        lock,
        "ranges_around",
        lambda inner, outer: [] if "slot-" in inner else ranges_around(inner, outer),
    )


def _settle_a_canceled_done(patch, *, is_held):
    done = Claim.done

    def settle(failure, claim):
        if failure.check(CancelledError) and claim.is_held == is_held:
            claim._is_settled = True
        return failure

    patch.setattr(Claim, "done", lambda self: done(self).addErrback(settle, self))


def canceled_done_hides_a_later_loss(patch):
    _settle_a_canceled_done(patch, is_held=True)


def canceled_done_hides_an_earlier_loss(patch):
    _settle_a_canceled_done(patch, is_held=False)


def done_takes_a_missing_item_for_its_own_removal(patch):
    patch.setattr(Claim, "_has_successor", lambda self, item, claims: bool(item.count))


def _change_claims(patch, change):
    record_attempt = Queue._record_attempt

    async def changed(self, item, key):
        claim = await record_attempt(self, item, key)
        return claim and attrs.evolve(claim, **change(item))

    patch.setattr(Queue, "_record_attempt", changed)


def done_removes_an_item_that_another_worker_has_claimed(patch):
    _change_claims(
        patch,
        lambda item: {"is_latest_attempt": v3.Compare(item.key, "version", ">", 0)},
    )


def claims_of_an_item_share_one_token(patch):
    _change_claims(patch, lambda item: {"token": item.create_revision})


def canceled_take_uses_up_an_attempt(patch):
    patch.setattr(LeasedKey, "undo", property(lambda _: None, lambda *_: None))


def put_takes_a_lost_request_for_a_lost_response(patch):
    patch.setattr(Queue, "_has_item", lambda self, name: succeed(True))


SHARED = "is held with|overtook"
BLOCKED = "stuck|left behind"
BUGS = [
    (reader_skips_its_abandoned_key_without_looking_behind_it, LockModel, SHARED),
    (waiter_takes_the_lock_when_the_key_ahead_is_deleted, LockModel, SHARED),
    (canceled_attempt_keeps_its_key, LockModel, BLOCKED),
    (lease_is_reused_after_a_write_without_a_response, LockModel, BLOCKED),
    (renewal_checks_the_lease_but_not_the_key, LockModel, "never noticed"),
    (release_is_not_retried, SemaphoreModel, BLOCKED),
    (semaphore_has_one_slot_too_many, SemaphoreModel, SHARED),
    (semaphore_counts_only_its_own_keys, SemaphoreModel, SHARED),
    (canceled_done_hides_a_later_loss, QueueModel, "hid the loss"),
    (canceled_done_hides_an_earlier_loss, QueueModel, "hid the loss"),
    (done_takes_a_missing_item_for_its_own_removal, QueueModel, "acknowledged twice"),
    (done_removes_an_item_that_another_worker_has_claimed, QueueModel, "is gone"),
    (claims_of_an_item_share_one_token, QueueModel, "issued twice"),
    (canceled_take_uses_up_an_attempt, QueueModel, "counts as attempt"),
    (put_takes_a_lost_request_for_a_lost_response, QueueModel, "nobody has finished"),
]


@pytest.fixture(autouse=True)
def collect_abandoned_workers(logged_failures):
    """Keep what a failed trial has left from being logged during a later test."""
    yield
    gc.collect()
    logged_failures.clear()


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("plant", "model", "pattern"), BUGS, ids=[row[0].__name__ for row in BUGS]
)
def test_ordinary_seeds_find_a_planted_bug(monkeypatch, plant, model, pattern):
    plant(monkeypatch)
    others = []
    for seed in range(SEEDS_MAX):
        try:
            Trial(seed).run(model)
        except Violation as violation:
            if re.search(pattern, str(violation)):
                return
            others.append(f"seed {seed}: {violation}")
    pytest.fail("\n".join([f"no seed reported {pattern!r}", *others]))
