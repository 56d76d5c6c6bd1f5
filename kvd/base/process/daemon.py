"""Reports the result of startup to the ``twistd`` command that launched a daemon."""

import atexit
import os
import sys
from contextlib import suppress

from kvd.base.twisted_compat import take_status_pipe


class DaemonLauncher:
    """
    The foreground ``twistd`` process, which waits for its daemon on a status pipe.

    ``twistd`` reports success as soon as ``startService`` returns, which is before a
    member has opened its data directory. This class takes that report over.

    :param stderr: a descriptor for the terminal, which must be duplicated before
        ``twistd`` forks. Without it, the launcher shows only the start of an error.
    """

    def __init__(self, stderr: int | None = None) -> None:
        self._stderr = stderr
        self._pipe: int | None = None
        self._reason = ""

    def take_over(self) -> None:
        """
        Keep the launcher waiting, if ``twistd`` is now starting a daemon's services.

        The launcher fails if the process exits before :meth:`report_started`.
        """
        if self._pipe is None:
            self._pipe = take_status_pipe()
        if self._pipe is not None:
            atexit.register(self._report_exit)

    def show_error(self, reason: str) -> None:
        """Show why the daemon is about to exit. It can no longer report a start."""
        if self._pipe is None:
            return
        self._reason = reason
        if self._stderr is not None:
            self._reason = "kvd did not start"
            with suppress(OSError):
                os.write(self._stderr, _encode(f"kvd: {reason}\n"))

    def report_started(self) -> None:
        """Let the launcher exit with status 0."""
        if not self._reason:
            self._report("0")

    def _report_exit(self) -> None:
        # last_exc is the exception with which another service failed to start.
        reason = self._reason or getattr(sys, "last_exc", "kvd did not start")
        self._report(f"1 {reason}")

    def _report(self, message: str) -> None:
        pipe, self._pipe = self._pipe, None
        if pipe is None:
            return
        with suppress(OSError):  # The launcher may have been interrupted.
            os.write(pipe, _encode(message))
        os.close(pipe)
        if self._stderr is not None:
            os.close(self._stderr)


def _encode(text: str) -> bytes:
    return text.encode(errors="backslashreplace")
