"""
The command ``python -m tests.simulator.autopilot``, which runs seeds in parallel.

If a seed fails, it prints the command that reproduces the failure and exits with status
1.
"""

import argparse
import gc
import multiprocessing
import sys
import traceback
from collections import Counter
from contextlib import nullcontext
from functools import partial

from twisted.logger import formatEvent, globalLogBeginner, globalLogPublisher

from tests.simulator.autopilot.bugs import BUGS
from tests.simulator.autopilot.faults import AutopilotTrial


def run_seed(seed: int, *, bug: str | None, trace: bool = False):
    """Return the seed, the events that occurred, and a traceback if it failed."""
    scenario = AutopilotTrial(seed)
    cluster, failures = scenario.cluster, []

    def observe(event) -> None:
        if "log_failure" in event:
            failures.append(event["log_failure"].getTraceback())
        if trace:
            print(f"{cluster.virtual_time.now:8.3f} {formatEvent(event)}")

    globalLogPublisher.addObserver(observe)
    try:
        with BUGS[bug]() if bug else nullcontext():
            scenario.run()
    except Exception:
        failures.append(traceback.format_exc())
    finally:
        globalLogPublisher.removeObserver(observe)
    return seed, {*+cluster.counts}, failures[-1] if failures else ""


def main() -> int:
    parser = argparse.ArgumentParser(description="Simulate clusters with autopilot.")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run")
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--seed", type=int, help="run one seed, and print its log")
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--bug", choices=BUGS, help="plant a bug, to test the checks")
    options = parser.parse_args()
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)
    if options.seed is not None:
        *_, failure = run_seed(options.seed, bug=options.bug, trace=True)
        print(failure or "passed")
        return bool(failure)
    # With the default settings, garbage collection takes a fifth of the time.
    gc.freeze()
    gc.set_threshold(100_000, 5, 5)
    seeds = range(options.start, options.start + options.seeds)
    totals, failed = Counter(), 0
    with multiprocessing.Pool(options.processes, maxtasksperchild=50) as pool:
        for seed, events, failure in pool.imap(
            partial(run_seed, bug=options.bug), seeds
        ):
            totals.update(events)
            if failure:
                failed += 1
                print(f"--seed {seed}: {failure.splitlines()[-1]}", flush=True)
    for event, count in sorted(totals.items()):
        print(f"{count:6} seeds: {event}")
    print(f"{failed} of {len(seeds)} seeds failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
