"""
Measures the CPU time that the blocking and asyncio clients add to each call.

All three clients read one key from the same member, one call at a time. They take turns
in short rounds within one process, so a change in the machine's load affects them
alike. The result is the median of the differences within each round. The exit status
is 1 if a wrapper exceeds its budget.

    python bench/client_wrappers.py [--rounds N] [--calls N]
"""

import argparse
import asyncio
import sys
import time
from statistics import median, quantiles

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
    names = list(costs)
    with asyncio.Runner() as runner:
        for number in range(rounds + 1):
            for name in names[number % 3 :] + names[: number % 3]:
                if name == "twisted":
                    cost = await timed(twisted.get)
                elif name == "sync":
                    cost = await timed(blocking.get, is_awaited=False)
                else:
                    cost = runner.run(timed(asynchronous.get))
                if number:  # The first round opens the connections.
                    costs[name].append(cost)
    return costs


async def main(reactor):
    parser = argparse.ArgumentParser(description=__doc__.strip().splitlines()[0])
    parser.add_argument("--rounds", type=int, default=150)
    parser.add_argument("--calls", type=int, default=20)
    options = parser.parse_args()
    with MemberProcess() as member:
        costs = await measure(reactor, member.url, options.rounds, options.calls)
    baseline = costs.pop("twisted")
    print(f"twisted  {median(baseline):4.0f} microseconds of CPU time per call")
    is_over_budget = False
    for name, values in costs.items():
        added = [ours - theirs for ours, theirs in zip(values, baseline, strict=True)]
        low, middle, high = quantiles(added)
        print(f"{name:8} {middle:+4.0f} (quartiles {low:+.0f} and {high:+.0f})")
        is_over_budget |= middle > BUDGET_MICROSECONDS
    if is_over_budget:
        sys.exit(1)


if __name__ == "__main__":
    react(main)
