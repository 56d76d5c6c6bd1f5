"""The health checks of ``kvctl register``: a connection, or a shell command."""

import socket
import subprocess
from collections.abc import Mapping
from threading import Lock
from typing import Final, Protocol

from kvd.cli.kvctl import children
from kvd.cli.kvctl.commands.v3.register_log import Log
from kvd.cli.kvctl.errors import CommandError, error_text

_FLAG: Final = "--check"


class Check(Protocol):
    """Finds out whether a program is healthy."""

    def run(self) -> None:
        """:raises CommandError: if the program is not healthy."""

    def close(self) -> None:
        """Stop the processes of a running check, and start no more. Thread-safe."""


class ConnectCheck:
    """Passes if a TCP port accepts a connection within ``seconds``."""

    def __init__(self, host: str, port: int, seconds: float) -> None:
        self._host = host
        self._port = port
        self._seconds = seconds

    def run(self) -> None:
        try:
            socket.create_connection((self._host, self._port), self._seconds).close()
        except OSError as error:
            raise CommandError(
                f"cannot connect to {self._host} port {self._port}: "
                f"{error_text(error)}; the program is not ready, or does not listen "
                "at ADDRESS"
            ) from None

    def close(self) -> None:
        """Do nothing, because a connection cannot outlive kvctl."""


class ShellCheck:
    """Passes if a shell command succeeds within ``seconds``."""

    def __init__(
        self, command: str, environ: Mapping[str, str], seconds: float, log: Log
    ) -> None:
        self._log = log
        self._command = command
        self._environ = environ
        self._seconds = seconds
        self._lock = Lock()  # Guards the next two fields.
        self._shell: subprocess.Popen[bytes] | None = None
        self._is_closed = False

    def run(self) -> None:
        with self._lock:
            if self._is_closed:
                raise CommandError("kvctl is stopping")
            shell = self._shell = children.start_tethered_shell(
                _FLAG, self._command, self._environ, self._log.pipe
            )
        try:
            children.finish_shell(_FLAG, shell, self._seconds)
        except CommandError as error:
            if shell.returncode in {children.NOT_EXECUTABLE, children.NOT_FOUND}:
                error.text += "; give the full path of an executable program"
            raise
        finally:
            self._kill()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        self._kill()

    def _kill(self) -> None:
        with self._lock:
            if self._shell is not None:
                children.kill_shell(self._shell)
                self._shell = None
