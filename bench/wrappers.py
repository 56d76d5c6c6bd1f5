"""
Measures the CPU time that the blocking and asyncio clients add to each call.

All three clients read one key from the same member, one call at a time. They take turns
in short rounds within one process, so a change in the machine's load affects them
alike. The result is the median of the differences within each round, with its 95 %
confidence interval. The exit status is 1 if a median exceeds the budget.

Use an idle machine. Other processes evict a waiting thread's data from the CPU caches,
which makes every thread switch several times more expensive.

    python -m bench client_wrappers [--rounds N] [--calls N]
"""

import argparse
import asyncio
import sys
import time
from itertools import cycle, islice, permutations
from math import sqrt
from statistics import median

from twisted.internet.task import react

from kvd.client import aio, sync, v3
from kvd.testing import MemberProcess

BUDGET_MICROSECONDS = 100


async def measure(reactor, url, rounds, calls):
    """Return each client's CPU microseconds per call, over all threads, by round."""
    twisted = v3.Client(reactor, [url])
    blocking, asynchronous = sync.Client([url]), aio.Client([url])

    async def timed(call, is_awaited=True):
        start = time.process_time()
        for _ in range(calls):
            result = call("key")
            if is_awaited:
                await result
        return (time.process_time() - start) / calls * 1e6

    blocking.put("key", "value")
    costs = {"twisted": [], "sync": [], "aio": []}
    # Use every order equally often, since each client follows another's cache misses.
    orders = islice(cycle(permutations(costs)), rounds + 1)
    with asyncio.Runner() as runner:
        for number, order in enumerate(orders):
            for name in order:
                if name == "twisted":
                    cost = await timed(twisted.get)
                elif name == "sync":
                    cost = await timed(blocking.get, is_awaited=False)
                else:
                    cost = runner.run(timed(asynchronous.get))
                if number:  # The first round opens the connections.
                    costs[name].append(cost)
    return costs


def median_with_interval(values):
    """Return the median, and the bounds of its 95 % confidence interval (sign test)."""
    ordered = sorted(values)
    outside = max(int((len(ordered) - 1.96 * sqrt(len(ordered))) / 2) - 1, 0)
    return median(ordered), ordered[outside], ordered[-1 - outside]


async def compare_clients(reactor):
    parser = argparse.ArgumentParser(
        prog="python -m bench wrappers", description=__doc__.strip().splitlines()[0]
    )
    parser.add_argument("--rounds", type=int, default=600)
    parser.add_argument("--calls", type=int, default=20)
    options = parser.parse_args()
    with MemberProcess() as member:
        costs = await measure(reactor, member.url, options.rounds, options.calls)
    baseline = costs.pop("twisted")
    print(f"twisted  {median(baseline):4.0f} microseconds of CPU time per call")
    is_over_budget = False
    for name, values in costs.items():
        added = [ours - theirs for ours, theirs in zip(values, baseline, strict=True)]
        middle, low, high = median_with_interval(added)
        print(f"{name:8} {middle:+4.0f} (95 %: {low:+.0f} to {high:+.0f})")
        is_over_budget |= middle > BUDGET_MICROSECONDS
    if is_over_budget:
        sys.exit(1)


def main():
    react(compare_clients)
