"""
``kvctl lock``: runs a command while holding a distributed lock.

The command must not outlive the lock. kvctl stops it if the lock is lost, and a guard
process kills it if kvctl itself dies.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, NoReturn

from kvd.cli.kvctl.cluster_access import tls_files
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.errors import BAD_ARGUMENTS, CommandError
from kvd.cli.kvctl.gateway import as_bytes, connect_gateway, prefix_range_end
from kvd.cli.kvctl.library import client_options, library_error
from kvd.cli.kvctl.transport import error_text
from kvd.cli.kvctl.v3.keys import usage_error
from kvd.client import ClientError
from kvd.client.sync import Client, Held

NOT_ACQUIRED: Final = 75
"""The exit status if ``--wait`` expires: ``EX_TEMPFAIL`` in ``sysexits.h``."""
LOST: Final = 76
# The statuses of a POSIX shell.
_NOT_EXECUTABLE: Final = 126
_NOT_FOUND: Final = 127
_SIGNALED: Final = 128

_MARGIN_FRACTION: Final = 0.2
"""
The part of the TTL that remains when kvctl gives up renewing the lock.

The command gets half of it to exit after SIGTERM. The rest allows for clock skew.
"""
_POLL_SECONDS: Final = 0.05
_TERMINAL_SIGNALS: Final = (signal.SIGINT, signal.SIGQUIT)
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGHUP, *_TERMINAL_SIGNALS)
_GUARD: Final = """
import contextlib, os, signal, sys
with contextlib.suppress(OSError, ValueError):
    os.kill(int(sys.stdin.read()), signal.SIGKILL)
"""
"""A program that reads a process ID, and kills that process when the input ends."""


def run(context: Context) -> int:
    """Acquire the lock, run the command, and return the command's exit status."""
    name, *command = context.args
    ttl = context.int_flag("ttl")
    if not name or not name.isprintable():
        raise usage_error("NAME must be printable text, such as /locks/report")
    with _handle_stop_signals(_exit_on_signal):
        held = _acquire(context, name, ttl)
        try:
            if command:
                status = _run_command(context, held, ttl)
            else:
                context.print_lines(held.key)
                context.streams.out.flush()
                held.wait_lost()
            if not held.is_held:
                problem = f"the lock {name} was lost: {held.wait_lost()}"
                raise CommandError(problem, LOST)
            return status
        finally:
            held.release()


def _acquire(context: Context, name: str, ttl: int) -> Held:
    """
    Wait for the lock, for as long as ``--wait`` allows.

    :raises CommandError: if the lock was not acquired.
    """
    # The library waits through an outage. Wrong endpoints or credentials should fail
    # at once instead, as they do in other commands.
    gateway = connect_gateway(context, "simple")
    prefix = as_bytes(f"{name}/")
    count = {"key": prefix, "range_end": prefix_range_end(prefix), "count_only": True}
    is_contended = gateway.call("kv/range", count, reads=True).get("count")
    if is_contended and context.streams.err.isatty():
        context.warn(f"kvctl: waiting for the lock {name}")
    urls = gateway.cluster.endpoints
    options = client_options(urls, tls_files(context), gateway.auth)
    timeout = context.duration_flag("wait") if context.is_given("wait") else None
    try:
        client = context.closing.enter_context(Client(urls, **options))
        return client.lock(
            name, timeout=timeout, ttl=ttl, margin_seconds=ttl * _MARGIN_FRACTION
        )
    except TimeoutError:
        problem = f"another client holds the lock {name}"
        raise CommandError(problem, NOT_ACQUIRED) from None
    except ClientError as error:
        raise library_error(error, BAD_ARGUMENTS) from None
    except ValueError as error:
        raise CommandError(f"cannot acquire the lock {name}: {error}") from None


def _run_command(context: Context, held: Held, ttl: int) -> int:
    """
    Run the command until it exits or the lock is lost, and return its exit status.

    :raises CommandError: if the command cannot be started.
    """
    # A process group lets signals reach the command's children too. But only the
    # foreground group may read the terminal, so there the command stays in kvctl's.
    has_own_group = not _is_in_foreground()
    received: list[int] = []
    with (
        _handle_stop_signals(lambda number, _: received.append(number)),
        _start_guard() as guard,
    ):
        process = _spawn(context, held, guard, has_own_group=has_own_group)
        target = -process.pid if has_own_group else process.pid
        is_signaled, deadline = False, time.monotonic() + ttl
        while held.is_held and time.monotonic() < deadline:
            if process.poll() is None:
                deadline = time.monotonic() + ttl
            # A signal ends a shell at once. Its children get a TTL to clean up.
            elif not (is_signaled and _is_running(process, target)):
                break
            while received:
                number, is_signaled = received.pop(0), True
                # The terminal has already sent its signals to the whole group.
                if has_own_group or number not in _TERMINAL_SIGNALS:
                    _send_signal(target, number)
            time.sleep(_POLL_SECONDS)
        if process.returncode is None or (is_signaled and _is_running(process, target)):
            _terminate(process, target, ttl * _MARGIN_FRACTION / 2)
        status = process.wait()
    return status if status >= 0 else _SIGNALED - status


def _spawn(
    context: Context, held: Held, guard: int, *, has_own_group: bool
) -> subprocess.Popen[bytes]:
    command = context.args[1:]
    # The variables have etcdctl's names.
    about = {"ETCD_LOCK_KEY": held.key, "ETCD_LOCK_REV": str(held.token)}
    sign = -1 if has_own_group else 1
    try:
        return subprocess.Popen(  # noqa: S603 -- the user's own command
            command,
            env={**context.environ, **about},
            process_group=0 if has_own_group else None,
            # The child reports its own ID, so that it is never unguarded.
            preexec_fn=lambda: os.write(guard, b"%d" % (sign * os.getpid())),  # noqa: PLW1509 -- takes no lock
        )
    except OSError as error:
        status = _NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_EXECUTABLE
        problem = f"cannot run {command[0]}: {error_text(error)}"
        raise CommandError(problem, status) from None


@contextmanager
def _start_guard() -> Iterator[int]:
    """
    Start a process that kills another one if kvctl dies during the block.

    Yield the file descriptor to which that process's ID, or the negated ID of its
    group, must be written.
    """
    reading, writing = os.pipe()
    with subprocess.Popen(  # noqa: S603 -- a constant program
        [sys.executable, "-I", "-S", "-c", _GUARD],
        stdin=reading,
        start_new_session=True,
    ) as guard:
        os.close(reading)
        try:
            yield writing
            guard.kill()
        finally:
            os.close(writing)


def _terminate(
    process: subprocess.Popen[bytes], target: int, grace_seconds: float
) -> None:
    """Send SIGTERM to a process or its group, and SIGKILL to what remains later."""
    deadline = time.monotonic() + grace_seconds
    _send_signal(target, signal.SIGTERM)
    # A shell exits at once, while its children may still be cleaning up.
    while _is_running(process, target):
        if time.monotonic() >= deadline:
            _send_signal(target, signal.SIGKILL)
            return
        time.sleep(_POLL_SECONDS)


def _is_running(process: subprocess.Popen[bytes], target: int) -> bool:
    """Return whether the command or another process of its group still exists."""
    if process.poll() is None:
        return True
    # As process 1 of a container, kvctl inherits the orphans and must reap them.
    with suppress(ChildProcessError):
        os.waitpid(target, os.WNOHANG)
    return _send_signal(target, 0)


def _send_signal(target: int, number: int) -> bool:
    """Signal a process or a group, and return whether there is one to receive it."""
    try:
        os.kill(target, number)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def _is_in_foreground() -> bool:
    """Return whether kvctl is in the foreground process group of a terminal."""
    try:
        with open(os.ctermid(), "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False


def _exit_on_signal(number: int, _frame: object) -> NoReturn:
    raise SystemExit(_SIGNALED + number)


@contextmanager
def _handle_stop_signals(handler: Callable[[int, object], object]) -> Iterator[None]:
    """Handle signals during the block, except those that are ignored, as by nohup."""
    before = {
        number: signal.signal(number, handler)
        for number in _STOP_SIGNALS
        if signal.getsignal(number) is not signal.SIG_IGN
    }
    try:
        yield
    finally:
        for number, previous in before.items():
            signal.signal(number, previous)
