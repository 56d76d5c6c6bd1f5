"""
Fills and drains large queues on a member with default options (``make large-queue``).

``ITEMS`` (100,000) is the length of the longest queue. That length takes at least 30
CPU-minutes, so this is not part of ``make test-all``.
"""

from __future__ import annotations

import os
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import NamedTuple

import pytest

from kvd.client.sync import Client
from kvd.client.v3 import prefix
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import Implementation, cluster, kill_all, start_all

BATCHES = 10
ITEMS = int(os.environ.get("ITEMS", "100000")) // BATCHES * BATCHES
# The allowed ratio of the costs in a long and a short queue. If the cost were
# proportional to the length, the ratio would be above 5.
COST_RATIO_MAX = 2


class Batch(NamedTuple):
    """The sorted results of some operations, and the CPU time of each in ms."""

    results: list[tuple[int, str]]
    client_ms: float
    member_ms: float


@pytest.fixture
def member(tmp_path):
    members = cluster(Implementation.KVD, tmp_path, 1)
    try:
        start_all(members)
        yield members[0]
    finally:
        kill_all(members)


def run_in_batches(member, operation, count, threads):
    """Call ``operation`` with each number. Print each batch's cost to show a trend."""
    size, batches = count // BATCHES, []
    with ThreadPoolExecutor(threads) as pool:
        for start in range(0, count, size):
            client_before, member_before = time.process_time(), member.cpu_seconds()
            results = sorted(pool.map(operation, range(start, start + size)))
            client_ms = 1000 * (time.process_time() - client_before) / size
            member_ms = 1000 * (member.cpu_seconds() - member_before) / size
            print(
                f"{operation.__name__} {start + size}: CPU per item: "
                f"client {client_ms:.2f} ms, member {member_ms:.2f} ms"
            )
            batches.append(Batch(results, client_ms, member_ms))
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
def test_large_queue_delivers_every_item_once(member, count, item_bytes, workers):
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
