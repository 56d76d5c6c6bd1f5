"""
The console script ``kvd``: the same as ``twistd -n kvd``, without a PID file, and with the
log on standard error.

``twistd`` writes ``twistd.pid`` into the current folder, where a second member would
find it and refuse to start. ``kvd backup``, ``kvd restore`` and ``kvd salvage`` are
other programs, and start no member.

To import the rest takes most of a start. A signal meanwhile ends the process at once: the
first process of a container would never hear of it, since the kernel drops what such a
process does not handle, and Ctrl-C would end any other with a traceback.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from importlib import import_module

_SUBCOMMANDS = ("backup", "restore", "salvage")


def main() -> None:
    """Run a member in the foreground with the options of this process, or another program."""
    command = sys.argv[1] if len(sys.argv) > 1 else ""
    is_subcommand = command in _SUBCOMMANDS
    # A member that is asked to stop ends well; a backup that was not made does not.
    _exit_on_signals(status=int(is_subcommand))
    if is_subcommand:
        program = import_module(f".{command}", __package__)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        raise SystemExit(program.main(sys.argv[2:]))
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # the files will be read anyway
    # Hardly anything that imports make is garbage: a collector that looks takes a tenth of their
    # time. The process sets thresholds of its own before it begins.
    gc.set_threshold(0)
    from twisted.application.app import run  # noqa: PLC0415 -- see above
    from twisted.scripts import twistd  # noqa: PLC0415 -- see above

    from twisted.plugins.kvd_plugin import kvd  # noqa: PLC0415 -- see above

    sys.argv[1:] = [
        "--nodaemon",
        "--pidfile=",
        "--logger=kvd.base.process.logs.standard_error",
        "kvd",
        *sys.argv[1:],
    ]
    # To look for the plugins of all packages takes longer than to name ours.
    service = ("kvd", None, kvd.options, kvd.description)
    known = {"subCommands": [service], "loadedPlugins": {"kvd": kvd}}
    run(twistd.runApp, type("Options", (twistd.ServerOptions,), known))  # type: ignore[attr-defined,no-untyped-call]  # Twisted's


def _exit_on_signals(status: int) -> None:
    """Until :class:`kvd.base.process.host.Standalone` takes the signals; nothing is begun yet."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: os._exit(status))
