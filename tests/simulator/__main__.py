"""
The command ``python -m tests.simulator``, which runs many seeds in parallel.

If a seed fails, it prints the command that reproduces the failure and exits with status
1.
"""

import argparse
import functools
import gc
import hashlib
import multiprocessing
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import attrs
from twisted.logger import globalLogBeginner

from kvd.base.process.logs import is_compiled
from tests.simulator.faults import (
    COPIED,
    FAILOVER_FAULTS,
    FORCED,
    GOING_BACK,
    MOVED,
    NAMES,
    STALL_FAULTS,
)
from tests.simulator.simulation import Report, plan_of, simulate
from tests.simulator.triggers import TRIGGERS
from tests.support.internal_sizes import draw_sizes

COUNTED = (
    *(name for name in NAMES if name not in {"reconfigure", "crash_soon", "stop"}),
    *TRIGGERS,
    *FORCED,
    GOING_BACK,
    COPIED,
    MOVED,
    "survivor_returned",
    *FAILOVER_FAULTS,
    *STALL_FAULTS,
    "applied_entries_lost",
    "single_faults_checked",
    "failover_checked",
    "quota_checked",
    "watch_resumed",
    "first_election_crash",
    "graceful_shutdown",
    "crash_at_write",
    "torn_write",
    "directory_change_lost",
    "fatal_storage_error",
    "corruption_detected",
    "message_dropped",
    "message_duplicated",
    "message_reordered",
    "snapshot_saved",
    "snapshot_streamed",
    "snapshot_restored",
    "wal_read",
    "states_compared",
    "transfer_completed",
    "handover",
    "add_learner",
    "add_voter",
    "read_replica",
    "promote",
    "remove",
    "wipe",
    "update",
    "join_rejected",
    "data_loss_detected",
    "exit_after_removal",
    "expired",
    "lease_renewed",
    "lease_revoked",
    "lease_abandoned",
    "lease_key_attached",
    "lease_checkpoint",
    "upgrade",
    "downgrade",
    "upgrade_required",
    "ledger_written",
)
"""Faults and events that must each occur in at least ``SHARE_MIN`` of the seeds."""

SHARE_MIN = 0.01
CHUNK = 10


@attrs.define
class Tally:
    """The summary of many reports."""

    seeds: int = 0
    operations: int = 0
    reached: Counter[str] = attrs.Factory(Counter)
    occurrences: Counter[str] = attrs.Factory(Counter)
    failures: list[Report] = attrs.Factory(list)

    def add(self, report: Report) -> None:
        self.seeds += 1
        self.operations += report.operations
        for name, count in report.counts.items():
            if count:
                self.reached[name] += 1
                self.occurrences[name] += count
        if report.problem:
            self.failures.append(report)

    def rare(self) -> list[str]:
        """Return the faults and events that occurred in too few seeds."""
        return [name for name in COUNTED if self.reached[name] < SHARE_MIN * self.seeds]

    def table(self) -> str:
        lines = [f"{'fault or event':<26}{'seeds':>8}{'share':>8}{'times':>9}"]
        lines += [
            f"{name:<26}{self.reached[name]:>8}"
            f"{self.reached[name] / max(1, self.seeds):>8.1%}"
            f"{self.occurrences[name]:>9}"
            for name in sorted(self.reached)
        ]
        return "\n".join(lines)


def disable_logging() -> None:
    """Discard the members' log output, which would only slow the simulation down."""
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)


@functools.cache  # once per process
def prepare_process() -> None:
    """Speed up a simulation process by disabling logging and most GC runs."""
    disable_logging()
    gc.freeze()
    gc.set_threshold(100_000, 20, 100)


def _run_one(seed: int, *, members: int, has_small_sizes: bool) -> Report:
    report = simulate(seed, members=members, has_small_sizes=has_small_sizes)
    return attrs.evolve(report, error=None)  # tracebacks cannot be pickled


def run_seeds(
    seeds: Sequence[int],
    *,
    members: int = 0,
    processes: int = 1,
    has_small_sizes: bool = False,
) -> Iterator[Report]:
    """Run many seeds; their reports come in no particular order."""
    run = functools.partial(_run_one, members=members, has_small_sizes=has_small_sizes)
    if processes == 1:
        yield from map(run, seeds)
        return
    context = multiprocessing.get_context("fork")
    with context.Pool(processes, initializer=prepare_process) as pool:
        yield from pool.imap_unordered(run, seeds, chunksize=CHUNK)


def describe(report: Report) -> str:
    """
    Describe a failed seed: the violation, its faults, and the command that repeats it.
    """
    faults = ", ".join(
        f"{name} {count}" for name, count in sorted(report.counts.items()) if count
    )
    options = f" --members {report.members}"
    if report.has_small_sizes:
        options += " --small-sizes"
    return (
        f"seed {report.seed} ({report.members} members): {report.problem}\n"
        f"  faults: {faults}\n"
        f"  again: python -m tests.simulator --seed {report.seed}{options}"
    )


def _print_progress(tally: Tally, total: int, started: float) -> None:
    seconds = time.monotonic() - started
    sys.stderr.write(
        f"\r{tally.seeds}/{total} seeds, {len(tally.failures)} failed, "
        f"{tally.seeds / max(seconds, 0.001):.1f} seeds/s "
    )
    sys.stderr.flush()


def _tally_reports(reports: Iterable[Report], total: int) -> Tally:
    tally = Tally()
    started = time.monotonic()
    for report in reports:
        tally.add(report)
        if report.problem:
            sys.stderr.write("\r")
            print(describe(report), flush=True)
        if tally.seeds % CHUNK == 0 or tally.seeds == total:
            _print_progress(tally, total, started)
    sys.stderr.write("\n")
    return tally


def _run_single_seed(
    seed: int, members: int, *, with_trace: bool, has_small_sizes: bool
) -> int:
    trace: list[str] = []
    report = simulate(
        seed, members=members, trace=trace, has_small_sizes=has_small_sizes
    )
    if with_trace:
        print("\n".join(trace))
    print(plan_of(seed, members))
    if has_small_sizes:
        print(draw_sizes(seed))
    print("trace", hashlib.sha256("\n".join(trace).encode()).hexdigest(), len(trace))
    if report.problem:
        print(describe(report))
        if report.error is not None:
            traceback.print_exception(report.error)
        return 1
    print(f"seed {seed}: all held, {report.operations} operations")
    return 0


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulator",
        description="Whole members on simulated clock, network and disk.",
    )
    parser.add_argument("--seeds", type=int, default=100, metavar="N", help="how many")
    parser.add_argument("--start", type=int, default=0, metavar="S", help="the first")
    parser.add_argument("--seed", type=int, metavar="N", help="only this one")
    parser.add_argument("--processes", type=int, default=2, metavar="P")
    parser.add_argument(
        "--members", type=int, default=0, metavar="M", help="0: let the seed choose"
    )
    parser.add_argument(
        "--trace", action="store_true", help="with --seed: print everything"
    )
    parser.add_argument(
        "--counters", action="store_true", help="print how often each fault occurred"
    )
    parser.add_argument(
        "--small-sizes", action="store_true", help="let seeds draw the internal sizes"
    )
    options = parser.parse_args(arguments)
    if options.small_sizes and is_compiled():
        parser.error("--small-sizes patches constants, so it needs the source")
    if options.seed is not None:
        return _run_single_seed(
            options.seed,
            options.members,
            with_trace=options.trace,
            has_small_sizes=options.small_sizes,
        )
    seeds = range(options.start, options.start + options.seeds)
    tally = _tally_reports(
        run_seeds(
            seeds,
            members=options.members,
            processes=options.processes,
            has_small_sizes=options.small_sizes,
        ),
        len(seeds),
    )
    if options.counters:
        print(tally.table())
    print(
        f"{tally.seeds} seeds, {tally.operations} operations, "
        f"{len(tally.failures)} failed"
    )
    return 1 if tally.failures else 0


if __name__ == "__main__":
    prepare_process()
    sys.exit(main())
