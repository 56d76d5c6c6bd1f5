"""
Fills and drains large queues on a member with default options (``make large-queue``).

``ITEMS`` (100,000) is the length of the longest queue that is drained. That length
takes at least 30 CPU-minutes, so this is not part of ``make test-all``. The comparison
of a long and a short queue takes only a sample, so its size does not depend on
``ITEMS``.
"""

import os
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import NamedTuple

import pytest

from kvd.client.sync import Client
from kvd.client.v3 import Put, prefix
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import Implementation, cluster, kill_all, start_all

BATCHES = 10
ITEMS = int(os.environ.get("ITEMS", "100000")) // BATCHES * BATCHES
# The allowed ratio of the costs in a long and a short queue. If the cost were
# proportional to the length, the ratio would be above 5.
COST_RATIO_MAX = 2
# At this length, even a cheap pass over all items costs several times a whole request.
BACKLOG_ITEMS = 100_000
SAMPLE_ROUNDS = 5
SAMPLE_ITEMS = 100
TXN_OPERATIONS_MAX = 128


class Batch(NamedTuple):
    """The sorted results of some operations, and the CPU time of each in ms."""

    results: list[tuple[int, str]]
    client_ms: float
    member_ms: float


@pytest.fixture
def start_member(tmp_path_factory):
    """Return a function that starts a cluster of one member, and returns the member."""
    members = []

    def start():
        members.extend(cluster(Implementation.KVD, tmp_path_factory.mktemp("queue"), 1))
        start_all(members[-1:])
        return members[-1]

    yield start
    kill_all(members)


def run_batch(member, operation, numbers, map_function=map):
    """Call ``operation`` with each number, and measure the CPU time."""
    client_before, member_before = time.process_time(), member.cpu_seconds()
    results = list(map_function(operation, numbers))
    client_ms = 1000 * (time.process_time() - client_before) / len(numbers)
    member_ms = 1000 * (member.cpu_seconds() - member_before) / len(numbers)
    return Batch(sorted(results), client_ms, member_ms)


def run_in_batches(member, operation, count, threads):
    """Call ``operation`` with each number. Print each batch's cost to show a trend."""
    size, batches = count // BATCHES, []
    with ThreadPoolExecutor(threads) as pool:
        for start in range(0, count, size):
            batch = run_batch(member, operation, range(start, start + size), pool.map)
            print(
                f"{operation.__name__} {start + size}: CPU per item: "
                f"client {batch.client_ms:.2f} ms, member {batch.member_ms:.2f} ms"
            )
            batches.append(batch)
    return batches


def assert_cost_is_level(batches):
    """Compare the first batches with the last. Either can have the long queue."""
    for cost in ("client_ms", "member_ms"):
        costs = [getattr(batch, cost) for batch in batches]
        low, high = sorted([median(costs[:3]), median(costs[-3:])])
        assert high <= COST_RATIO_MAX * low, f"{cost} depends on the length: {costs}"


# With several workers, the store changes during a worker's search for the oldest item.
@pytest.mark.parametrize(
    ("count", "item_bytes", "workers"),
    [(500, 1_000_000, 4), (3000, 20, 4), (ITEMS, 20, 1)],
)
def test_large_queue_delivers_every_item_once(start_member, count, item_bytes, workers):
    member = start_member()

    def text(number):
        return f"{number:010}" * (item_bytes // 10)

    def put(number):
        return number, queue.put(text(number))

    def take(_):
        with queue.take(timeout=WAIT_TIMEOUT_SECONDS) as claim:
            item, number = claim.item, int(claim.item.text[:10])
            is_intact = item.text == text(number)  # Too long for pytest to diff.
            assert is_intact, item.name
            claim.done()
        return number, item.name

    with Client([member.url]) as client:
        queue = client.queue("/jobs", size_max=count)
        added = run_in_batches(member, put, count, 4)
        taken = run_in_batches(member, take, count, workers)
        # Batches do not overlap in time, so they are delivered in order.
        assert [batch.results for batch in taken] == [batch.results for batch in added]
        assert client.range(prefix("/jobs/"), limit=1).count == 0
    print("peak MiB:", member.peak_resident_bytes() >> 20)
    if count == ITEMS:  # The other queues' batches are too short to measure.
        assert_cost_is_level(added)
        assert_cost_is_level(taken)


def write_backlog(client):
    """Write the keys of a long queue directly, which is far faster than ``put()``."""
    keys = [f"/jobs/items/{0:020}-{number:016x}" for number in range(BACKLOG_ITEMS)]
    for start in range(0, len(keys), TXN_OPERATIONS_MAX):
        batch = keys[start : start + TXN_OPERATIONS_MAX]
        client.txn(then=[Put(key, "backlog") for key in batch])


def sample_costs(member, queue):
    """Add and finish some items. Return the CPU time in ms by operation and process."""

    def put(number):
        return number, queue.put("new")

    def take(number):
        with queue.take(timeout=WAIT_TIMEOUT_SECONDS) as claim:
            claim.done()
        return number, claim.item.name

    costs = {}
    for operation in (put, take):
        batch = run_batch(member, operation, range(SAMPLE_ITEMS))
        costs[f"{operation.__name__} in the client"] = batch.client_ms
        costs[f"{operation.__name__} in the member"] = batch.member_ms
    return costs


def test_item_costs_no_more_in_a_long_queue_than_in_a_short_one(start_member):
    """
    Each queue has a member of its own, so that a pass over the whole store shows too.

    The samples alternate, so that other load on the machine affects both queues alike.
    """
    short_member, long_member = start_member(), start_member()
    ratios = defaultdict(list)
    with Client([short_member.url]) as client, Client([long_member.url]) as long_client:
        write_backlog(long_client)
        short_queue = client.queue("/jobs", size_max=2 * BACKLOG_ITEMS)
        long_queue = long_client.queue("/jobs", size_max=2 * BACKLOG_ITEMS)
        for _ in range(SAMPLE_ROUNDS):
            short_costs = sample_costs(short_member, short_queue)
            for name, cost in sample_costs(long_member, long_queue).items():
                ratios[name].append(cost / short_costs[name])
        assert (short_queue.size(), long_queue.size()) == (0, BACKLOG_ITEMS)
    medians = {name: round(median(values), 2) for name, values in ratios.items()}
    print("CPU time in the long queue, relative to the short one:", medians)
    assert max(medians.values()) <= COST_RATIO_MAX, medians
