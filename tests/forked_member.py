"""
Members forked from a process that has imported kvd.

Four fifths of a member's start are its imports, and tests start members by the hundred.
"""

from __future__ import annotations

import atexit
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from multiprocessing import forkserver, get_context
from pathlib import Path

import pytest

_CONTEXT = get_context("forkserver")
_CONTEXT.set_forkserver_preload(
    ["kvd.server.service", "kvd.cli.tap", "twisted.scripts._twistd_unix", __name__]
)


class ForkedMember:
    """
    A process of ``kvd``, as ``subprocess.Popen`` would have started it.

    :ivar pid: the process id.
    """

    def __init__(
        self,
        folder: Path,
        options: Sequence[str],
        environment: dict[str, str],
        log: str = "log",
    ) -> None:
        """
        Start it, in a session of its own.

        :param folder: its working folder.
        :param log: the file there that takes all that it prints.
        """
        self._process = _CONTEXT.Process(
            target=_run, args=(folder, options, environment, log), daemon=True
        )
        (folder / log).touch()  # a test may read it before the process has begun
        _start_server()
        self._process.start()
        self.pid = self._process.pid

    def poll(self) -> int | None:
        """Its exit status, below 0 for the signal that ended it; None while it runs."""
        return self._process.exitcode

    def wait(self, seconds: float | None = None) -> int:
        """Wait for its end; ``subprocess.TimeoutExpired`` if that takes longer."""
        self._process.join(seconds)
        status = self.poll()
        if status is None:
            raise subprocess.TimeoutExpired("kvd", seconds)
        return status

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _start_server() -> None:
    """
    Start the process that others are forked from, unless it runs.

    It gets the module path of the tests: its own begins with the working folder, so that it would
    import the source where native code is tested.
    """
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("PYTHONPATH", os.pathsep.join(filter(None, sys.path)))
        environment.setenv("PYTHONSAFEPATH", "1")
        forkserver.ensure_running()


def _run(
    folder: Path, options: Sequence[str], environment: dict[str, str], log: str
) -> None:
    """Run ``kvd`` in the forked process."""
    os.setsid()
    os.chdir(folder)
    with open(log, "ab") as output, open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = ["kvd", *options]
    from kvd.cli.command import main

    try:
        main()
    finally:
        atexit._run_exitfuncs()  # multiprocessing ends a process without them
