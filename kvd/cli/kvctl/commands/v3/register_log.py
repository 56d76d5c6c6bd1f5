"""
The standard error of ``kvctl register``, which never makes a writer wait.

If the reader of a log is stuck, a write to it blocks. A check would then time out, and
the thread that renews the lease would stop, so a healthy program would lose its
registration. Only one thread therefore writes to standard error. The checks, the client
library and kvctl itself queue their text, which is dropped if too much is waiting.
"""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from queue import Full, Queue, ShutDown
from threading import Thread
from typing import Final, TextIO, override

from kvd.base.gocompat.strings import printable

_CHUNK_BYTES: Final = 4096
_CHUNKS_MAX: Final = 1000
_FLUSH_SECONDS: Final = 1.0


class Log(logging.Handler):
    """
    Queues text for a stream. Any thread may use it.

    :ivar pipe: a descriptor for a child's standard error, while the log is running.
    """

    def __init__(self, stream: TextIO) -> None:
        super().__init__(logging.WARNING)
        self._stream = stream
        self._chunks = Queue[bytes](_CHUNKS_MAX)
        self.pipe: int | None = None

    @contextmanager
    def running(self) -> Iterator[None]:
        """Write the text and the library's warnings. At the end, wait briefly."""
        source, self.pipe = os.pipe()
        Thread(target=self._read_pipe, args=[source], daemon=True).start()
        writer = Thread(target=self._write_chunks, daemon=True)
        writer.start()
        library = logging.getLogger("kvd.client")
        library.addHandler(self)
        try:
            yield
        finally:
            library.removeHandler(self)
            os.close(self.pipe)
            self.pipe = None
            self._chunks.shutdown()
            writer.join(_FLUSH_SECONDS)

    def say(self, line: str) -> None:
        """Queue one line. Its control characters are escaped."""
        self._put(f"{printable(line)}\n".encode())

    @override
    def emit(self, record: logging.LogRecord) -> None:
        self.say(f"kvctl: {record.getMessage()}")

    def _put(self, chunk: bytes) -> None:
        with suppress(Full, ShutDown):
            self._chunks.put_nowait(chunk)

    def _read_pipe(self, source: int) -> None:
        while chunk := os.read(source, _CHUNK_BYTES):
            self._put(chunk)
        os.close(source)

    def _write_chunks(self) -> None:
        with suppress(ShutDown):
            while chunk := self._chunks.get():
                # This bypasses the stream's buffer. Python could not exit while a
                # blocked thread held the lock of that buffer.
                with suppress(OSError):  # A lost log must not stop the program.
                    while chunk:
                        chunk = chunk[os.write(self._stream.fileno(), chunk) :]
