"""Starts, kills, freezes and stops the worker processes of the contention tests."""

import json
import os
import signal
import subprocess
import time
from pathlib import Path

from tests.support.docs_runner import ROOT

PROGRAM = "tests.integration.contention.program"
END_SECONDS = 60.0
OLD_PYTHON = os.environ.get("TEST_CONTENTION_OLD_PYTHON")
"""An interpreter with an earlier release of kvd, which then runs some contenders."""


class WorkerFailed(Exception):
    """A worker failed, or did not finish its work in time."""


class Worker:
    """
    A restartable worker whose successive processes are named ``w1.0``, ``w1.1``, ...

    :param settings: passed to the process as JSON, with its name added as ``who``.
    :param python: the interpreter, whose installed kvd the worker uses.
    """

    def __init__(self, name: str, settings: dict, python: str) -> None:
        self._python = python
        self._name = name
        self._settings = settings
        self._starts = 0
        self._process: subprocess.Popen | None = None
        self.killed: dict[str, float] = {}
        self.thaw_at: float | None = None

    @property
    def who(self) -> str:
        return f"{self._name}.{self._starts - 1}"

    def start(self) -> None:
        self._starts += 1
        settings = json.dumps({**self._settings, "who": self.who})
        directory = Path(self._settings["directory"])
        # Make the tests importable, but not the kvd package that is next to them.
        if not (directory / "tests").exists():
            (directory / "tests").symlink_to(ROOT / "tests")
        with open(directory / f"{self.who}.log", "wb") as log:
            self._process = subprocess.Popen(
                [self._python, "-m", PROGRAM, settings],
                cwd=directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self.killed[self.who] = time.monotonic()

    def freeze(self, seconds: float) -> None:
        self._process.send_signal(signal.SIGSTOP)
        self.thaw_at = time.monotonic() + seconds

    def thaw(self) -> None:
        self._process.send_signal(signal.SIGCONT)
        self.thaw_at = None

    def end(self) -> None:
        self._process.terminate()

    def wait(self) -> None:
        """
        Wait for the process to exit.

        :raises WorkerFailed: if it does not exit in time, or exits with an error.
        """
        try:
            status = self._process.wait(END_SECONDS)
        except subprocess.TimeoutExpired:
            status = "not there yet"
        if status != 0:
            log = Path(self._settings["directory"]) / f"{self.who}.log"
            raise WorkerFailed(
                f"{self.who} ended with {status}: {log.read_text()[-2000:]}"
            )

    def ensure_killed(self) -> None:
        """Kill the process if it is still running."""
        if self._process is not None and self._process.poll() is None:
            self._process.kill()
            self._process.wait()
