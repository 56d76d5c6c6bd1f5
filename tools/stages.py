"""
Runs the stages of a test tier, and compares their CPU time with their budgets.

The Makefile lists the stages of each tier in *lanes*::

    python -m tools.stages build/test --lane unit:240 --lane lint:15 types:60

The lanes run side by side, and the stages of a lane run one after another. A stage is a
make target, and the optional number is its budget in seconds of CPU time. The exit
status is 1 if a stage has failed. A stage that exceeds its budget is only reported,
because a slow machine must not fail a correct change.
"""

import argparse
import json
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tools.checks import Checks, Result, format_duration, run_program


class Stage(NamedTuple):
    """A make target with its variables, and its budget of CPU time, or 0 for none."""

    command: str
    budget_seconds: int


def parse_stage(text: str) -> Stage:
    """Parse ``COMMAND`` or ``COMMAND:SECONDS``."""
    command, _, budget = text.partition(":")
    return Stage(command, int(budget or 0))


class Stages(Checks):
    """
    Runs lanes of stages, and records each result beside the stage's log.

    The records let the table at the end of CI include the stages of ``make test``.
    """

    def __init__(self, directory: Path, lanes: Sequence[Sequence[Stage]]) -> None:
        super().__init__(directory)
        self._budgets = dict(stage for lane in lanes for stage in lane)
        self._lanes = {
            stage.command: number for number, lane in enumerate(lanes) for stage in lane
        }

    def log(self, check: str) -> Path:
        """Return the path of a stage's log, which differs for the native build."""
        log = super().log(check)
        return log.with_stem(f"{log.stem}-native") if "BUILD=native" in check else log

    def must_follow(self, check: str, earlier: str, /) -> bool:
        """Return whether two stages are in the same lane."""
        return self._lanes[check] == self._lanes[earlier]

    def run(self, check: str) -> Result:
        """Run one stage, and record its result."""
        result = super().run(check)
        record = [Stage(check, self._budgets[check]), result]
        self.log(check).with_suffix(".json").write_text(json.dumps(record))
        return result

    def recorded(self) -> dict[Stage, Result]:
        """Return the recorded results, in the order in which the stages finished."""
        files = sorted(self._directory.glob("*.json"), key=os.path.getmtime)
        records = (json.loads(file.read_text()) for file in files)
        return {Stage(*stage): Result(*result) for stage, result in records}


def format_table(results: dict[Stage, Result]) -> str:
    """Return a table with each stage's elapsed time, CPU time and budget."""
    width = max(len(stage.command) for stage in results)

    def row(name: str, outcome: str, *durations: str) -> str:
        return f"{name:{width}}  {outcome:6}" + "".join(f"{it:>9}" for it in durations)

    def usage(name: str, outcome: str, elapsed: str, used: int, budget: int) -> str:
        line = row(name, outcome, elapsed, *map(format_duration, (used, budget)))
        return f"{line}  over budget" if used > budget else line

    lines = [row("stage", "", "elapsed", "CPU", "budget")]
    for (command, budget), result in results.items():
        outcome = "ok" if result.has_passed else "FAILED"
        elapsed = format_duration(result.seconds)
        lines.append(usage(command, outcome, elapsed, result.cpu_seconds, budget))
    total = sum(result.cpu_seconds for result in results.values())
    total_budget = sum(stage.budget_seconds for stage in results)
    lines.append(usage("total", "", "", total, total_budget))
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the stages that the command line names, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="for the logs and the results")
    parser.add_argument(
        "--lane", dest="lanes", action="append", nargs="+", type=parse_stage, default=[]
    )
    parser.add_argument(
        "--table", action="store_true", help="finally list all results in the directory"
    )
    options = parser.parse_args(arguments)
    stages = Stages(options.directory, options.lanes)
    commands = [stage.command for lane in options.lanes for stage in lane]
    has_passed = stages.run_and_report(commands, jobs=len(options.lanes))
    if options.table:
        print(f"\n{format_table(stages.recorded())}")
    return 0 if has_passed else 1


if __name__ == "__main__":
    # The stages are separate runs of make, which cannot use this one's job server.
    os.environ["MAKEFLAGS"] = re.sub(
        r"(^|\s)(-j\d*|--jobserver-\S+)", "", os.environ.get("MAKEFLAGS", "")
    )
    run_program(main, "interrupted")
