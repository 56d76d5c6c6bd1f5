"""
Delays reads from TCP connections, and fsyncs, at random.

``make delays`` puts this directory in ``PYTHONPATH``, so Python imports this module in
the tests' process and in the members and clients that they start. It also sets these
variables (see ``docs/design/test-suites.rst``):

``TEST_DELAY_SEED``
    The seed.
``TEST_DELAY_MS``
    The longest delay.
``TEST_DELAY_LOG``
    The file that gets a line for each delay.
"""

import errno
import os
import socket
import time
from contextlib import suppress
from functools import cache, wraps
from random import Random
from weakref import WeakKeyDictionary

_SEED = os.environ.get("TEST_DELAY_SEED")
_SECONDS_MAX = int(os.environ.get("TEST_DELAY_MS", "0")) / 1000
_LOG = os.environ.get("TEST_DELAY_LOG", os.devnull)
_PROBABILITY = 1 / 10
# A process delays one read and one fsync at a time, each for at most this share of the
# time. More would slow everything down alike, until leases with short TTLs expire.
_DELAYED_SHARE_MAX = 1 / 4
# A delayed socket stays readable, so an event loop would spin without this pause.
_RETRY_SECONDS = 0.004

_next_draw_at = {"read": 0.0, "fsync": 0.0}
_due_at: WeakKeyDictionary[socket.socket, float] = WeakKeyDictionary()


@cache
def _random(_pid: int, test: str, kind: str) -> Random:
    """Return a generator whose numbers do not depend on which other tests run."""
    member = ""
    with suppress(OSError):
        member = os.path.basename(os.getcwd())  # Each has its own working directory.
    return Random(f"{_SEED} {test} {member} {kind}")


def _draw_seconds(kind: str) -> float:
    """Choose and log the delay of one call, which is usually 0."""
    test = os.environ.get("PYTEST_CURRENT_TEST", "")
    random = _random(os.getpid(), test, kind)
    if random.random() >= _PROBABILITY:
        return 0
    seconds = _SECONDS_MAX * random.random() ** 2
    # Some tests take away a member's privileges or file descriptors.
    with suppress(OSError), open(_LOG, "ab") as log:
        line = f"{time.time():.3f} {os.getpid()} {kind} {seconds:.6f} {test}\n"
        log.write(os.fsencode(line))
    return seconds


def _next_delay_seconds(kind: str) -> float:
    """Return the delay of one call, which is 0 if the previous delay is too recent."""
    now = time.monotonic()
    if now < _next_draw_at[kind]:
        return 0
    if seconds := _draw_seconds(kind):
        _next_draw_at[kind] = now + seconds / _DELAYED_SHARE_MAX
    return seconds


def _wait_until_due(connection: socket.socket) -> None:
    """Delay a read. In an event loop, let the other connections overtake it."""
    due_at = _due_at.pop(connection, None)
    if due_at is None:
        due_at = _next_delay_seconds("read") + time.monotonic()
    if (seconds := due_at - time.monotonic()) <= 0:
        return
    if not connection.getblocking():
        _due_at[connection] = due_at
        time.sleep(min(seconds, _RETRY_SECONDS))
        raise BlockingIOError(errno.EAGAIN, "delayed by make delays")
    time.sleep(seconds)


def _delay_reads(read):
    @wraps(read)
    def delayed(connection, *arguments, **keywords):
        is_stream = connection.type == socket.SOCK_STREAM
        if is_stream and connection.family != socket.AF_UNIX:
            _wait_until_due(connection)
        return read(connection, *arguments, **keywords)

    return delayed


def _delay_fsyncs(fsync):
    @wraps(fsync)
    def delayed(descriptor):
        if seconds := _next_delay_seconds("fsync"):
            time.sleep(seconds)
        fsync(descriptor)

    return delayed


if _SECONDS_MAX:
    Random("")  # The first such seed imports a module, and tests look for late imports.
    socket.socket.recv = _delay_reads(socket.socket.recv)
    socket.socket.recv_into = _delay_reads(socket.socket.recv_into)
    os.fsync = _delay_fsyncs(os.fsync)
    if hasattr(os, "fdatasync"):
        os.fdatasync = _delay_fsyncs(os.fdatasync)
