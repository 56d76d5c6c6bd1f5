"""
Runs a command so that all of its descendants can be awaited and signaled.

::

    owner <--socket--> guard --> command --> descendants

The guard is this file, run as a program, so it imports only the standard library. As a
child subreaper (``prctl(2)``), it inherits every orphan, even one that has left the
command's process group or session. It writes the command's process ID and later its
status to the socket, and exits after the last descendant. If either the owner or the
guard dies, the other one kills the descendants.

Without Linux's ``/proc``, only the command and its process group can be signaled.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from threading import Thread
from typing import Final

TERMINAL_SIGNALS: Final = (signal.SIGINT, signal.SIGQUIT)
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGHUP, *TERMINAL_SIGNALS)
_POLL_SECONDS: Final = 0.05
_PR_SET_CHILD_SUBREAPER: Final = 36
_NUMBER_BYTES: Final = 4


class ProcessTree:
    """
    A running command and its descendants. See :func:`start_process_tree`.

    :ivar status: None while the command itself runs, and then its exit status, or the
        negated number of the signal that ended it.
    """

    def __init__(self, channel: socket.socket, guard: int, command: int) -> None:
        self._channel = channel
        self._guard = guard
        self._command = command
        self.status: int | None = None

    def wait(self, seconds: float) -> bool:
        """Wait for at most ``seconds``, and return whether all processes are gone."""
        deadline = time.monotonic() + seconds
        while select.select([self._channel], [], [], seconds)[0]:
            if (status := _receive_number(self._channel)) is None:
                return True
            self.status, seconds = status, max(0.0, deadline - time.monotonic())
        return False

    def send_signal(self, number: int) -> None:
        """Signal every process that has not received the signal from the terminal."""
        groups = _find_descendants(self._guard, self._command)
        _signal_processes(groups, os.getpgrp(), number)


@contextmanager
def start_process_tree(
    command: Sequence[str], environ: Mapping[str, str]
) -> Iterator[ProcessTree]:
    """
    Start a command. When the block ends, kill what remains of it, and wait for that.

    :raises OSError: if the command cannot be started.
    """
    _adopt_orphans()
    unrelated = _find_descendants(os.getpid())
    channel, guard_channel = socket.socketpair()
    with channel:
        with guard_channel:
            descriptor = guard_channel.fileno()
            guard = subprocess.Popen(  # noqa: S603 -- the user's own command
                [sys.executable, "-I", "-S", __file__, str(descriptor), *command],
                env=environ,
                pass_fds=[descriptor],
            )
        try:
            pid = _receive_number(channel)
            if pid is None:
                raise InterruptedError("it was interrupted while starting")
            if pid < 0:
                raise OSError(-pid, os.strerror(-pid))
            yield ProcessTree(channel, guard.pid, pid)
        finally:
            channel.close()
            if guard.wait():
                _kill_orphans(unrelated)


def _kill_orphans(unrelated: Mapping[int, int]) -> None:
    """Kill and reap the processes that the owner has inherited from a dead guard."""
    while orphans := _find_descendants(os.getpid()).keys() - unrelated.keys():
        for pid in orphans:
            _send_signal(pid, signal.SIGKILL)
            with suppress(ChildProcessError):
                os.waitpid(pid, os.WNOHANG)
        time.sleep(_POLL_SECONDS)


def _run_guard(channel: socket.socket, command: Sequence[str]) -> None:
    """Start the command, and reap processes until none is left."""
    for number in STOP_SIGNALS:
        # The command would inherit SIG_IGN, but it does not inherit a handler.
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    _adopt_orphans()
    # The guard leaves the owner's process group, to survive a SIGKILL for that group.
    # Only the foreground group may read the terminal, so there the command stays in it.
    owner_group, stays = os.getpgrp(), _is_in_foreground()
    if not stays:
        os.setpgid(0, 0)
    try:
        process = subprocess.Popen(command, process_group=None if stays else 0)  # noqa: S603 -- the user's own command
    except OSError as error:
        _send_number(channel, -(error.errno or 1))
        return
    os.setpgid(0, 0)
    _send_number(channel, process.pid)

    def kill_when_closed() -> None:
        _receive_number(channel)
        while True:  # A process can fork between the search and the signal.
            groups = _find_descendants(os.getpid(), process.pid)
            _signal_processes(groups, owner_group, signal.SIGKILL)
            time.sleep(_POLL_SECONDS)

    Thread(target=kill_when_closed, daemon=True).start()
    with suppress(ChildProcessError):
        while True:
            pid, status = os.wait()
            if pid == process.pid and process.returncode is None:
                process.returncode = os.waitstatus_to_exitcode(status)
                _send_number(channel, process.returncode)
    while not _has_proc() and _send_signal(-process.pid, 0):
        time.sleep(_POLL_SECONDS)


def _send_number(channel: socket.socket, number: int) -> None:
    with suppress(ConnectionError):
        channel.sendall(number.to_bytes(_NUMBER_BYTES, signed=True))


def _receive_number(channel: socket.socket) -> int | None:
    """Return the next number, or None if the other process has closed the socket."""
    with suppress(ConnectionError):
        if data := channel.recv(_NUMBER_BYTES, socket.MSG_WAITALL):
            return int.from_bytes(data, signed=True)
    return None


def _adopt_orphans() -> None:
    if sys.platform == "linux":
        from ctypes import CDLL, c_ulong  # noqa: PLC0415 -- needed only on Linux

        CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(c_ulong, (1, 0, 0, 0)))


def _has_proc() -> bool:
    """Return whether ``/proc`` exists, and belongs to this PID namespace."""
    return os.path.realpath("/proc/self") == f"/proc/{os.getpid()}"


def _find_descendants(root: int, known: int = 0) -> dict[int, int]:
    """
    Map the ID of each descendant of a process to its process group.

    :param known: a descendant, which is the only result if there is no ``/proc``.
    """
    if not _has_proc():
        try:
            return {known: os.getpgid(known)} if known else {}
        except ProcessLookupError:
            return {known: known}
    children: defaultdict[int, dict[int, int]] = defaultdict(dict)
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb") as file:
            _, parent, group, *_ = file.read().rpartition(b")")[2].split()
            children[int(parent)][int(name)] = int(group)
    groups: dict[int, int] = {}
    pending = [root]
    while pending:
        found = children.pop(pending.pop(), {})
        groups |= found
        pending += found
    return groups


def _signal_processes(groups: Mapping[int, int], owner_group: int, number: int) -> None:
    """Signal whole groups where possible, because no new child can escape that."""
    # kill(2) gives 0 and -1 a special meaning.
    for group in {*groups.values()} - {owner_group, 0, 1}:
        _send_signal(-group, number)
    for pid, group in groups.items():
        if group == owner_group and number not in TERMINAL_SIGNALS:
            _send_signal(pid, number)


def _send_signal(target: int, number: int) -> bool:
    """Signal a process or a group, and return whether there is one to receive it."""
    try:
        os.kill(target, number)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def _is_in_foreground() -> bool:
    """Return whether this process is in the foreground process group of a terminal."""
    try:
        with open(os.ctermid(), "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False


if __name__ == "__main__":
    _run_guard(socket.socket(fileno=int(sys.argv[1])), sys.argv[2:])
