"""Reports the result of startup to the ``twistd`` command that launched a daemon."""

from __future__ import annotations

import os
from collections.abc import MutableMapping
from contextlib import suppress
from typing import Any, cast

from twisted.logger import (
    ILogObserver,
    LogEvent,
    LogLevel,
    formatEvent,
    globalLogPublisher,
)


class DaemonLauncher:
    """
    The foreground ``twistd`` process, which waits for its daemon on a status pipe.

    ``twistd`` reports success as soon as ``startService`` returns, which is before a
    member has opened its data directory. This class takes that report over. Create it
    before ``twistd`` forks, because it keeps the terminal's standard error.

    :param twistd_options: the options of ``twistd``, which later receive the pipe.
    """

    # The values are typed as Any, because options have many types.
    def __init__(self, twistd_options: MutableMapping[str, Any]) -> None:
        self._options = twistd_options
        self._stderr = os.dup(2)
        self._pipe: int | None = None

    def take_over(self) -> None:
        """Keep the launcher waiting, and show it any critical log message."""
        self._pipe = self._options.pop("statusPipe", None)
        globalLogPublisher.addObserver(cast(ILogObserver, self._show_if_critical))

    def _show_if_critical(self, event: LogEvent) -> None:
        if event.get("log_level") is LogLevel.critical:
            line = f"kvd: {formatEvent(event)}\n"
            with suppress(OSError):
                os.write(self._stderr, line.encode(errors="backslashreplace"))

    def release(self, *, has_started: bool) -> None:
        """Let the launcher exit, with status 0 or 1. Only the first call counts."""
        pipe, self._pipe = self._pipe, None
        if pipe is None:
            return
        globalLogPublisher.removeObserver(cast(ILogObserver, self._show_if_critical))
        with suppress(OSError):  # The launcher may have been interrupted.
            os.write(pipe, b"0" if has_started else b"1 kvd did not start")
        os.close(pipe)
        os.close(self._stderr)
