"""The steps that run a command of kvd or etcd, and check its output."""

import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import attrs

from bench.table import BenchFailed
from bench.tools.trial import Row, Step, Trial, require_equal
from tests.support.servers import Implementation

COMMAND_SECONDS_MAX = 120
_POLL_SECONDS = 0.05


@attrs.frozen
class Run:
    """
    Run a command without timing it.

    :ivar line: the command, with placeholders for ``Trial.fields``. The program ``ctl``
        is kvctl for a kvd cluster, and etcdctl for an etcd cluster.
    :ivar prints: a function that returns the exact output, or a regular expression with
        placeholders that occurs in the output. Its named groups become fields.
    :ivar status: the expected exit status.
    :ivar until: for a command that never exits, tells when its job is done.
    """

    line: str
    prints: str | Callable[[Trial], str] = ""
    status: int = 0
    until: Callable[[Trial], bool] | None = None

    def __call__(self, trial: Trial) -> None:
        self._execute(trial)
        self._check_output(trial)

    def _execute(self, trial: Trial) -> None:
        program, *arguments = shlex.split(self.line.format_map(trial.fields))
        with ExitStack() as stack:
            process = stack.enter_context(
                subprocess.Popen(
                    [_find_program(program, trial), *arguments],
                    cwd=trial.directory,
                    env=client_environment(trial),
                    stdin=subprocess.DEVNULL,
                    stdout=stack.enter_context(output_of(trial).open("wb")),
                    stderr=stack.enter_context(errors_of(trial).open("wb")),
                )
            )
            stack.callback(process.kill)
            deadline = time.monotonic() + COMMAND_SECONDS_MAX
            while (status := _wait_briefly(process)) is None:
                if self.until is not None and self.until(trial):
                    return
                if time.monotonic() > deadline:
                    break
        if status != self.status:
            errors = errors_of(trial).read_text() + output_of(trial).read_text()
            raise BenchFailed(f"{self.line}: exit status {status}: {errors:.1000}")

    def _check_output(self, trial: Trial) -> None:
        output = output_of(trial).read_text()
        if callable(self.prints):
            require_equal(self.line, output, self.prints(trial))
            return
        output += errors_of(trial).read_text()
        pattern = self.prints.format_map(trial.fields)
        match = re.search(pattern, output, re.MULTILINE)
        if match is None:
            raise BenchFailed(f"{self.line}: no {pattern!r} in {output!r:.1000}")
        trial.fields |= match.groupdict()


@attrs.frozen
class Time(Run):
    """
    Run a command, and count its CPU time and that of the servers.

    :ivar repeats: take the mean of this many runs, for a command that is very short.
    """

    repeats: int = 1

    def __call__(self, trial: Trial) -> None:
        before = trial.seconds
        for _ in range(self.repeats):
            with trial.timing_servers(), trial.timing_commands():
                self._execute(trial)
            self._check_output(trial)
        trial.seconds = before + (trial.seconds - before) / self.repeats


def client_environment(trial: Trial) -> dict[str, str]:
    """Return the variables of a client, which lead to the trial's cluster only."""
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("ETCD", "KVD_", "KVCTL_"))
    }
    return inherited | dict(trial.cluster.environment)


def output_of(trial: Trial) -> Path:
    """Return the file with the standard output of the latest command."""
    return trial.directory / "stdout"


def errors_of(trial: Trial) -> Path:
    return trial.directory / "stderr"


def _find_program(name: str, trial: Trial) -> Path:
    if name == "ctl":
        is_kvd = trial.cluster.first.implementation is Implementation.KVD
        name = "kvctl" if is_kvd else "etcdctl"
    is_ours = name.startswith("kv")
    return (Path(sys.executable).parent if is_ours else trial.cluster.etcd) / name


def _wait_briefly(process: subprocess.Popen[bytes]) -> int | None:
    try:
        return process.wait(_POLL_SECONDS)
    except subprocess.TimeoutExpired:
        return None


def versus_etcdctl(name: str, *steps: Step, **options: Any) -> Row:
    """Return a row whose steps are the same for kvctl and etcdctl."""
    return Row(name, steps, steps, "etcdctl", **options)
