"""
Starts members by forking a process that has already imported kvd.

Imports take four fifths of a member's startup time, and the tests start hundreds of
members.
"""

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
# Klein is missing, because it installs the reactor, which members must not share.
_CONTEXT.set_forkserver_preload(
    [
        "kvd.cli.command",
        "kvd.cli.tap",
        "kvd.features.ui.service",
        "kvd.server.options.config_file",
        "kvd.server.role",
        "kvd.server.service",
        "twisted.scripts.twistd",
        "twisted.web.server",
        "twisted.web.template",
        "werkzeug.routing",
        __name__,
    ]
)


class ForkedMember:
    """
    A forked ``kvd`` process with an interface like ``subprocess.Popen``.

    :ivar pid: the process ID.
    """

    def __init__(
        self,
        directory: Path,
        options: Sequence[str],
        environment: dict[str, str],
        log: str = "log",
    ) -> None:
        """
        Start the member in a new session.

        :param directory: its working directory.
        :param log: the file in that directory that receives its output.
        """
        self._process = _CONTEXT.Process(
            target=_run, args=(directory, options, environment, log), daemon=True
        )
        (directory / log).touch()  # a test may read it before the process starts
        _start_server()
        self._process.start()
        self.pid = self._process.pid

    def poll(self) -> int | None:
        """Return the exit status, negative for a signal, or None while running."""
        return self._process.exitcode

    def wait(self, seconds: float | None = None) -> int:
        """Wait for the process to exit, or raise ``subprocess.TimeoutExpired``."""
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
    Start the fork server, unless it is already running.

    It is given the tests' module path. Its default path starts with the working
    directory, so it would import the source even when the native build is being tested.
    """
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("PYTHONPATH", os.pathsep.join(filter(None, sys.path)))
        environment.setenv("PYTHONSAFEPATH", "1")
        forkserver.ensure_running()


def _run(
    directory: Path, options: Sequence[str], environment: dict[str, str], log: str
) -> None:
    """Run ``kvd`` in the forked process."""
    assert "twisted.internet.reactor" not in sys.modules
    os.setsid()
    os.chdir(directory)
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
        atexit._run_exitfuncs()  # multiprocessing skips atexit handlers
