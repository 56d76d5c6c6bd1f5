"""
The command ``python -m tests.fuzzer``, which searches for clients that harm a member.

It prints each finding with the command that replays it, continues, and exits with
status 1 if there was any. See ``docs/design/testing.rst``.
"""

import argparse
import cProfile
import json
import pstats
import secrets
import sys
import time
from collections.abc import Iterable, Iterator
from functools import partial
from math import inf
from pathlib import Path

from twisted.logger import globalLogBeginner

from tests.fuzzer import runner
from tests.fuzzer.member import CallClock, CpuClock, Member
from tests.fuzzer.planted import BUGS, plant
from tests.fuzzer.search import SCORES, Finding, Search

_REPORT_SECONDS = 60
# A search for planted bugs does not report hangs, so it can abandon slow cases.
_PLANTED_CASE_SECONDS = 3
_COUNTED_SCORES = ("iteration", "latency", "ledger")  # the heap is not deterministic


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzzer", description=__doc__)
    add = parser.add_argument
    add("--minutes", type=float, default=1.0, help="how long to search")
    add("--cases", type=int, help="stop after this many cases instead")
    add("--seed", type=int, default=secrets.randbelow(1 << 32))
    add("--counted", action="store_true", help="count calls instead of CPU time")
    add(
        "--plant",
        choices=BUGS,
        action="append",
        default=[],
        help="plant a bug, and succeed once all planted bugs are found",
    )
    add("--replay", type=Path, nargs="+", metavar="FILE", help="run saved cases")
    add("--profile", action="store_true", help="profile a replay's longest iteration")
    add("--output", type=Path, default=Path("build/fuzz"), help="where to save cases")
    return parser.parse_args()


def _describe(scores: dict[str, float]) -> str:
    def describe(name: str, value: float) -> str:
        if name in ("iteration", "latency"):
            return f"{name} {value * 1000:.1f} ms"
        if name in ("failed", "unfinished"):
            return f"{value} calls {name}"
        if name == "amplification":
            return f"{value:.0f} bytes retained per byte sent"
        return f"{name} {max(value, 0) / (1 << 20):.1f} MiB"

    return ", ".join([describe(name, value) for name, value in scores.items()])


class _ProfilingClock(CpuClock):
    """Keeps the profile of the longest reactor iteration."""

    longest = (0.0, None)

    def start(self) -> None:
        super().start()
        self._profile = cProfile.Profile(time.thread_time)
        self._profile.enable()

    def stop(self) -> float:
        self._profile.disable()
        seconds = super().stop()
        if seconds > self.longest[0]:
            self.longest = seconds, self._profile
        return seconds


def _replay(member: Member, options: argparse.Namespace) -> int:
    status = 0
    for path in options.replay:
        case = json.loads(path.read_text())
        outcome = runner.measure(member, case)
        print(f"{path.name}: {' '.join(outcome.violations) or 'ok'}")
        print(f"  {_describe(outcome.scores)} {outcome.error}", flush=True)
        status |= bool(outcome.violations)
    if options.profile:
        member.virtual_time.clock = clock = _ProfilingClock()
        runner.measure_here(member, case)
        pstats.Stats(clock.longest[1]).sort_stats("cumulative").print_stats(40)
    return status


def _save(case: dict, name: str, options: argparse.Namespace) -> Path:
    options.output.mkdir(parents=True, exist_ok=True)
    path = options.output / f"{options.seed}-{name}.json"
    path.write_text(json.dumps(case) + "\n")
    return path


def _report(finding: Finding, number: int, options: argparse.Namespace) -> None:
    path = _save(finding.case, str(number), options)
    flags = " --counted" * options.counted
    flags += "".join([f" --plant {bug}" for bug in options.plant])
    print(f"FINDING {finding.title} (seed {options.seed}, case {number})")
    print(f"  {_describe(finding.outcome.scores)} {finding.outcome.error}")
    print(f"  replay: python -m tests.fuzzer{flags} --replay {path}", flush=True)


def _summarize(search: Search, options: argparse.Namespace) -> None:
    """Print the highest scores, and save their cases."""
    highest = {}
    for name, elites in search.best.items():
        if elites:
            highest[name], case = max(elites.values(), key=lambda elite: elite[0])
            _save(case, f"best-{name}", options)
    print(f"{search.count} cases; within the limits: {_describe(highest)}", flush=True)


def _findings(search: Search, options: argparse.Namespace) -> Iterator[Finding]:
    """Search until the time or the cases are used up, and report on the way."""
    print(f"seed {options.seed}", flush=True)
    started = reported = time.monotonic()
    while (
        search.count < options.cases
        if options.cases
        else time.monotonic() - started < options.minutes * 60
    ):
        if finding := search.step():
            _report(finding, search.count, options)
            yield finding
        if time.monotonic() - reported > _REPORT_SECONDS:
            reported = time.monotonic()
            _summarize(search, options)
    _summarize(search, options)


def _search(member: Member, options: argparse.Namespace) -> int:
    scores = _COUNTED_SCORES if options.counted else SCORES
    search = Search(options.seed, partial(runner.measure, member), scores)
    count = len(list(_findings(search, options)))
    print(f"{count} findings")
    return int(count > 0)


def _search_for_planted(member: Member, options: argparse.Namespace) -> int:
    """Search with all missing bugs planted. Each breaks a different limit."""
    missing = {BUGS[bug][1]: bug for bug in options.plant}

    def measure(case: dict, bugs: Iterable[str] = missing.values()) -> runner.Outcome:
        return runner.measure(member, case, partial(plant, bugs), _PLANTED_CASE_SECONDS)

    def is_due_to_bug(suspect: Finding) -> bool:
        kind, case = suspect.kind, suspect.case
        return (
            kind in missing
            and measure(case, []).scores.get(kind, inf) <= runner.LIMITS[kind] / 2
            and kind in measure(case, [missing[kind]]).violations
        )

    search = Search(options.seed, measure, list(missing), is_due_to_bug)
    for finding in _findings(search, options):
        print(f"found {missing.pop(finding.kind)}", flush=True)
        del search.best[finding.kind]
        if not missing:
            return 0
    print(f"did not find {', '.join(missing.values())}")
    return 1


def main() -> int:
    options = _parse_arguments()
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)
    member = runner.prepare(CallClock() if options.counted else CpuClock())
    if options.replay:
        plant(options.plant)
        return _replay(member, options)
    return (_search_for_planted if options.plant else _search)(member, options)


if __name__ == "__main__":
    sys.exit(main())
