"""
The audit log, which has one JSON line for each write and each denied request.

::

    line --> buffer --ten times a second--> thread --> file
               |
               v  buffer full (the disk is full or hangs)
             dropped and counted

Lines for unsuccessful requests have a separate buffer and a per-client rate limit, so
they never displace the record of a change. Those above the limit are counted in summary
lines.

No request ever waits for the disk. :mod:`kvd.features.audit.v2` and
:mod:`kvd.features.audit.v3` format the lines.
"""

import os
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from json.encoder import encode_basestring
from typing import Final, Literal

from twisted.internet.defer import CancelledError
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.base.timers import OneShotTimer
from kvd.base.worker import Worker
from kvd.errors import ConfigError

_log: Final = Logger(__name__)
WAITING_BYTES_MAX: Final = 16 << 20
"""Maximum buffered audit bytes for successful requests. Further lines are dropped."""

BACKLOG_BYTES_MAX: Final = 256 << 20
"""
Memory limit for large transactions and deletes whose audit records span several lines
and are waiting for space in the audit buffer.

A record that exceeds the limit is still accepted if no other record is waiting.
"""

ERROR_BYTES_MAX: Final = 1 << 20
"""
Maximum buffered audit bytes for unsuccessful requests.

While that buffer is full, such requests are counted instead of logged.
"""

ERROR_BYTES_PER_SECOND: Final = 8 << 10
"""
Rate limit, in bytes of audit log per second, for one client's failed or denied
requests.

The limit applies to each combination of user, address and result other than ``ok``.
"""

ERROR_CLIENTS_MAX: Final = 64
"""
Maximum number of clients whose unsuccessful requests are rate-limited separately.

Any further clients in the same second share one rate limit and one summary line.
"""

SUMMARY_SECONDS: Final = 1.0

TEXT_MAX: Final = 1000
"""
Keys and names in audit lines are cut to this many characters, followed by ``...``.
"""

NAMES_BYTES_MAX: Final = 8 << 10
"""Maximum size of an audit line's key list. A truncated list is marked ``more``."""


_LINE_BYTES: Final = 49  # memory used by a buffered line beyond its text
# size of an audit line without its request fields and user
_OTHER_FIELDS_BYTES: Final = 100
_FLUSH_BYTES: Final = 1 << 20
_DRAIN_SECONDS: Final = 0.005
WRITE_SECONDS: Final = 0.1
RETRY_SECONDS: Final = 1.0
CLOSE_SECONDS: Final = 2.0
"""How long a stopping member waits for the last audit lines to be written."""

# Escapes for non-ASCII line separators, terminal controls and bidirectional overrides.
_UNSAFE_CHARACTER_ESCAPES: Final = {
    code: f"\\u{code:04x}"
    for code in (*range(0x80, 0xA0), *range(0x200B, 0x2010), *range(0x2028, 0x2070))
}
_STREAMS: Final = {"stdout": 1, "stderr": 2}
_MODE: Final = 0o640

type AuditResult = Literal["ok", "refused", "failed", "unknown"]
"""
The outcome of an audited request.

``ok``: it was applied. ``refused``: permission was denied. ``failed``: it changed
nothing for another reason. ``unknown``: it timed out and may or may not have been
applied.
"""


def json_string(text: str | bytes) -> str:
    """Encode a key or name as a JSON string, truncated to ``TEXT_MAX`` characters."""
    if isinstance(text, bytes):
        text = text[: 4 * TEXT_MAX + 1].decode("utf-8", "backslashreplace")
    if len(text) > TEXT_MAX:
        text = f"{text[:TEXT_MAX]}..."
    shown = encode_basestring(text)
    return shown if shown.isascii() else shown.translate(_UNSAFE_CHARACTER_ESCAPES)


def key_list_field(field: str, keys: Iterable[str | bytes]) -> str:
    """
    Format a JSON field with a size-limited list of keys; empty if there are no keys.
    """
    shown: list[str] = []
    size = 0
    more = ""
    for key in keys:
        if size >= NAMES_BYTES_MAX:
            more = ',"more":true'
            break
        shown.append(json_string(key))
        size += len(shown[-1].encode("utf-8", "backslashreplace"))
    return f',"{field}":[{",".join(shown)}]{more}' if shown else ""


# the user, client address and request outcome
type _ErrorKey = tuple[str, str, AuditResult]


class _ErrorLineRateLimit:
    """Tracks one client's rate limit for audit lines about unsuccessful requests."""

    def __init__(self) -> None:
        # bytes of audit lines logged for this client in the current second
        self.size = 0
        self.suppressed = 0


class AuditLog:
    """
    Writes audit lines to a file or stream.

    :param output: ``stdout``, ``stderr`` or a file path.
    :param worker: a thread that is used only for the audit log's blocking I/O.
    :ivar lost: the number of lines that were dropped.
    """

    def __init__(
        self,
        output: str,
        *,
        worker: Worker,
        clock: IReactorTime,
        wall_time_ns: Callable[[], int],
        waiting_bytes_max: int = WAITING_BYTES_MAX,
    ) -> None:
        self._output = output
        self._worker = worker
        self._clock = clock
        self._wall_time_ns = wall_time_ns
        self._waiting_bytes_max = waiting_bytes_max
        self._descriptor = _STREAMS.get(output, -1)
        self._lines: list[bytes] = []
        self._new_bytes = 0  # total bytes of the audit lines in self._lines
        self._batch = b""  # the audit lines that the worker thread is writing
        # Bytes of audit lines, counted separately for successful and unsuccessful
        # requests: first for the batch being written, then for the whole buffer.
        self._batch_bytes = self._batch_error_bytes = 0
        self._waiting_bytes = self._error_bytes = 0
        self._errors: dict[_ErrorKey, _ErrorLineRateLimit] = {}
        self._summary_call = OneShotTimer()
        # Writes that need several audit lines and wait for buffer space, oldest first.
        # Each item holds the arguments of a write_continuation_lines() call.
        self._backlog: deque[tuple[Iterator[str], int, str, str]] = deque()
        self._backlog_bytes = 0
        self._drain_call = OneShotTimer()
        self._call: IDelayedCall | None = None
        self._is_writing = False
        self._is_failing = self._is_closed = False
        # Consecutive audit lines often have the same timestamp, user, address and
        # result, so the formatted text of those fields is cached.
        self._second = self._now_ms = -1
        self._second_text = self._now = ""
        self._user = self._address = self._result = self._end = ""
        self.lost = 0
        # How much of the batch was written before a write error. On stdout or stderr,
        # the retry continues from this offset.
        self._taken_bytes = 0

    def open(self) -> None:
        """Open the output file, raising ``ConfigError`` if it is not writable."""
        if self._output in _STREAMS:
            return
        try:
            self._descriptor = self._open_file()
        except OSError as error:
            problem = (
                f"audit-log: cannot write to {self._output}: {error.strerror}; "
                "expected stdout, stderr or a file"
            )
            raise ConfigError([problem]) from error

    def metrics(self) -> dict[str, float]:
        """Return the current values of the audit log's metrics, by name."""
        return {"kvd_audit_lines_lost_total": self.lost}

    def reopen(self) -> None:
        """
        Reopen the file after log rotation, once the writes in flight have finished.
        """
        if self._output not in _STREAMS and not self._is_closed:
            self._worker.call(self._reopen_file).addErrback(self._on_reopen_failed)

    def write(self, fields: str, user: str, address: str, result: AuditResult) -> None:
        """
        Buffer one audit line for writing.

        :param fields: the JSON fields that describe the request.
        :param user: the authenticated user, or an empty string for an anonymous client.
        """
        if result == "ok" or self._may_log_error_line(
            (user, address, result), len(fields) + len(user) + _OTHER_FIELDS_BYTES
        ):
            self._buffer_line(fields, user, address, result)

    def _buffer_line(
        self, fields: str, user: str, address: str, result: AuditResult
    ) -> None:
        now_ms = self._wall_time_ns() // 1_000_000
        if now_ms != self._now_ms:
            self._now_ms = now_ms
            second = now_ms // 1000
            if second != self._second:
                self._second = second
                moment = time.gmtime(second)
                self._second_text = time.strftime("%Y-%m-%dT%H:%M:%S", moment)
            thousandths = str(1000 + now_ms % 1000)[1:]
            self._now = f'{{"time":"{self._second_text}.{thousandths}Z",'
        if user != self._user or address != self._address or result != self._result:
            self._user, self._address, self._result = user, address, result
            client = f',"user":{json_string(user)},"address":{json_string(address)}'
            self._end = f'{client},"result":"{result}"}}\n'
        line = f"{self._now}{fields}{self._end}".encode("utf-8", "backslashreplace")
        size = _LINE_BYTES + len(line)
        if result != "ok":
            self._error_bytes += size
        elif self._waiting_bytes + size > self._waiting_bytes_max:
            self.lost += 1
            self._log_write_error("writes to it are too slow")
            return
        else:
            self._waiting_bytes += size
        self._lines.append(line)
        self._new_bytes += size
        if not self._is_writing:
            self._is_writing = True
            self._schedule_write(WRITE_SECONDS)
        if self._new_bytes - size < _FLUSH_BYTES <= self._new_bytes:
            self._flush_buffer_now()

    def _flush_buffer_now(self) -> None:
        """Write the buffered lines now, so that a burst does not fill the buffer."""
        if self._call is not None and not (self._is_failing or self._is_closed):
            self._call.reset(0)

    def _may_log_error_line(self, client: _ErrorKey, size: int) -> bool:
        """
        Return whether a failed request may be logged, given its client's rate limit.
        """
        if client not in self._errors and len(self._errors) >= ERROR_CLIENTS_MAX:
            # Too many clients have their own audit rate limit, so all further clients
            # share one.
            _, _, result = client
            client = ("", "", result)
        if not self._is_closed:
            self._summary_call.start(
                self._clock, SUMMARY_SECONDS, self._log_suppressed_line_counts
            )
        errors = self._errors.setdefault(client, _ErrorLineRateLimit())
        if errors.size < ERROR_BYTES_PER_SECOND and self._has_space_for_error_lines():
            errors.size += size
            return True
        errors.suppressed += 1
        return False

    def _has_space_for_error_lines(self) -> bool:
        return self._error_bytes < ERROR_BYTES_MAX

    def _log_suppressed_line_counts(self) -> None:
        """
        For each client, log how many audit lines its rate limit suppressed. Then reset
        the limits.
        """
        if not (self._has_space_for_error_lines() or self._is_closed):
            self._summary_call.start(
                self._clock, SUMMARY_SECONDS, self._log_suppressed_line_counts
            )
            return
        counted, self._errors = self._errors, {}
        for (user, address, result), errors in counted.items():
            if errors.suppressed:
                fields = f'"what":"suppressed","count":{errors.suppressed}'
                self._buffer_line(fields, user, address, result)

    def write_continuation_lines(
        self, lines: Iterator[str], size: int, user: str, address: str
    ) -> None:
        """
        Write the remaining lines of a multi-line audit record, as buffer space allows.

        :param lines: yields the ``fields`` of each line; see :meth:`write`.
        :param size: the memory that ``lines`` holds, in bytes.
        """
        fields = next(lines, None)
        if fields is None:
            return
        if self._backlog and self._backlog_bytes + size > BACKLOG_BYTES_MAX:
            self.lost += 1
            self._log_write_error("writes to it are too slow")
            return
        self._backlog.append((chain((fields,), lines), size, user, address))
        self._backlog_bytes += size
        self._buffer_waiting_lines()

    def _buffer_waiting_lines(self) -> None:
        """
        Move lines of multi-line audit records into the write buffer until it is half
        full.
        """
        deadline = self._clock.seconds() + _DRAIN_SECONDS
        delay = WRITE_SECONDS
        while self._backlog and self._waiting_bytes < self._waiting_bytes_max // 2:
            lines, size, user, address = self._backlog[0]
            fields = next(lines, None)
            if fields is None:
                self._backlog.popleft()
                self._backlog_bytes -= size
            else:
                self._buffer_line(fields, user, address, "ok")
            if self._clock.seconds() >= deadline and not self._is_closed:
                delay = 0.0
                break
        if self._backlog and not self._is_closed:
            self._drain_call.start(self._clock, delay, self._buffer_waiting_lines)

    async def close(self) -> None:
        """
        Flush all buffered lines, giving up after ``CLOSE_SECONDS`` if the disk hangs.
        """
        self._is_closed = True
        self._summary_call.cancel()
        self._drain_call.cancel()
        self._log_suppressed_line_counts()
        # Raise the buffer limit, so that all audit lines that are still waiting fit.
        self._waiting_bytes_max += 2 * BACKLOG_BYTES_MAX
        self._buffer_waiting_lines()
        last = b"".join(self._lines)
        # If no flush timer is pending, the worker thread is already writing the
        # buffered lines.
        if self._call is not None:
            self._call.cancel()
            last = self._batch + last
        if last:
            written = self._worker.call(partial(self._append_to_file, last))
            written.addErrback(self._on_write_failed)
        if self._output not in _STREAMS and self._descriptor >= 0:
            closed = self._worker.call(partial(os.close, self._descriptor))
            closed.addErrback(self._on_write_failed)
        stopped = self._worker.stop().addTimeout(CLOSE_SECONDS, self._clock)
        with suppress(CancelledError, DeferredTimeoutError):
            await stopped

    # -- Flushing ----------------------------------------------------------------------

    def _schedule_write(self, seconds: float) -> None:
        if not self._is_closed:
            self._call = self._clock.callLater(seconds, self._write_batch)

    def _write_batch(self) -> None:
        self._call = None
        self._batch += b"".join(self._lines)
        self._batch_bytes = self._waiting_bytes
        self._batch_error_bytes = self._error_bytes
        self._new_bytes = 0
        self._lines.clear()
        written = self._worker.call(partial(self._append_to_file, self._batch))
        written.addCallbacks(self._on_written, self._on_write_failed)

    def _on_written(self, _: None) -> None:
        self._waiting_bytes -= self._batch_bytes
        self._error_bytes -= self._batch_error_bytes
        self._batch = b""
        if self._is_failing:
            self._is_failing = False
            _log.warn(
                "audit-log: writing to {output} again; {lost} lines have been lost "
                "since startup",
                output=self._output,
                lost=self.lost,
            )
        self._is_writing = bool(self._lines)
        if self._is_writing:
            self._schedule_write(
                WRITE_SECONDS if self._new_bytes < _FLUSH_BYTES else 0.0
            )

    def _on_write_failed(self, failure: Failure) -> None:
        """Log a failed audit write and retry it later, since disk space may free up."""
        self._log_write_error(failure.getErrorMessage())
        self._schedule_write(RETRY_SECONDS)

    def _log_write_error(self, why: str) -> None:
        if not self._is_failing:
            self._is_failing = True
            _log.error(
                "audit-log: cannot write to {output}: {why}; requests are still "
                "served, but lines are dropped once the buffer is full "
                "(kvd_audit_lines_lost_total)",
                output=self._output,
                why=why,
            )

    def _on_reopen_failed(self, failure: Failure) -> None:
        _log.error(
            "audit-log: cannot reopen {output}, still writing to the old file: {why}",
            output=self._output,
            why=failure.getErrorMessage(),
        )

    # -- Methods that run in the worker thread -----------------------------------------

    def _open_file(self) -> int:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        return os.open(self._output, flags, _MODE)

    def _reopen_file(self) -> None:
        new = self._open_file()
        os.dup2(new, self._descriptor, inheritable=False)
        os.close(new)

    def _append_to_file(self, lines: bytes) -> None:
        """
        Append a batch of audit lines to the file, either completely or not at all.

        A partly written line would corrupt the line that follows it.
        """
        before = os.fstat(self._descriptor).st_size
        left = memoryview(lines)
        try:
            left = left[self._taken_bytes :]
            while left:
                written_bytes = os.write(self._descriptor, left)
                self._taken_bytes += written_bytes
                left = left[written_bytes:]
            self._taken_bytes = 0
        except OSError:
            # Remove the partly written batch from the file. This is not done for stdout
            # or stderr, which may have other writers.
            if self._output not in _STREAMS:
                self._taken_bytes = 0
                with suppress(OSError):  # a named pipe cannot be truncated
                    os.ftruncate(self._descriptor, before)
            raise
