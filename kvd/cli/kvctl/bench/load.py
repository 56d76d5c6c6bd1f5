"""The benchmark's load generator: clients that each send one request at a time."""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import cycle, islice
from multiprocessing.pool import ThreadPool
from socket import socket
from threading import Lock
from typing import Final
from urllib.parse import urlsplit

import attrs
from httptools import HttpParserError, HttpResponseParser

from kvd.cli.kvctl.endpoint import Endpoint
from kvd.cli.kvctl.transport import FORM, HttpTransport, Request, error_text

ERRORS_MAX: Final = 100
PAUSE_SECONDS: Final = 0.1  # How long a benchmark client pauses after a failed request.
_PROGRESS_INTERVAL_SECONDS: Final = 0.2
_DRAIN_SECONDS: Final = 5.0
_READ_BYTES: Final = 1 << 16


@attrs.define
class LoadResult:
    """
    The latencies and errors measured in a benchmark run.

    :ivar latencies: response counts by latency in seconds. Latencies are rounded to
        three significant digits, which limits the counter to a few thousand entries.
    :ivar errors: error counts by message. After ``ERRORS_MAX`` distinct messages, the
        rest are counted together.
    :ivar elapsed_seconds: duration of the run, set when it finishes.
    """

    latencies: Counter[float] = attrs.field(factory=Counter)
    errors: Counter[str] = attrs.field(factory=Counter)
    elapsed_seconds: float = 0.0

    def record_response(self, status: int, seconds: float) -> None:
        if status in {200, 201}:
            self.latencies[float(f"{seconds:.3g}")] += 1
        else:
            self.record_error(f"status {status}")

    def record_error(self, why: str) -> None:
        known = why in self.errors or len(self.errors) < ERRORS_MAX
        self.errors[why if known else "other errors"] += 1

    @property
    def finished_count(self) -> int:
        """The number of finished requests."""
        return self.latencies.total() + self.errors.total()


class _ParserCallbacks:
    """httptools callbacks that record when a response is complete."""

    is_complete = False

    def on_message_complete(self) -> None:
        self.is_complete = True


@attrs.define(eq=False)
class LoadGenerator:
    """
    Concurrent clients, spread over the endpoints, that send a sequence of requests.

    Each client has its own thread and connection, and moves to the next endpoint after
    an error. Responses are parsed with httptools, because ``http.client`` needs more
    CPU time to parse a response than the server needs to produce it.

    :param timeout_seconds: response timeout, or 0 for none.
    :param result: updated as responses arrive.
    """

    _transport: HttpTransport
    _endpoints: Sequence[Endpoint]
    _clients: int
    _timeout_seconds: float
    _requests: Iterator[Request]
    _result: LoadResult
    _lock: Lock = attrs.field(factory=Lock, init=False)

    def run(self, on_progress: Callable[[float], object]) -> None:
        """
        Send all requests, and return when they have completed.

        If interrupted, stop sending and wait briefly for in-flight requests, which
        could otherwise recreate keys after the cleanup.

        :param on_progress: called periodically with the elapsed seconds.
        """
        start_seconds = time.monotonic()
        with ThreadPool(self._clients) as pool:
            working = None
            try:
                working = pool.map_async(self._run_client, range(self._clients), 1)
                while not working.ready():
                    on_progress(time.monotonic() - start_seconds)
                    working.wait(_PROGRESS_INTERVAL_SECONDS)
            finally:
                self._requests = iter(())
                self._result.elapsed_seconds = time.monotonic() - start_seconds
                if working is not None:
                    working.wait(_DRAIN_SECONDS)
            working.get()

    def _run_client(self, number: int) -> None:
        first = number % len(self._endpoints)
        for endpoint in islice(cycle(self._endpoints), first, None):
            request = self._next_request()
            if request is None:
                return
            headers = encode_common_headers(
                endpoint, self._transport.credential_headers(request)
            )
            try:
                with closing(self._transport.new_connection(endpoint)) as connection:
                    connection.set_timeout(self._timeout_seconds or None)
                    connection.connect()
                    while request is not None:
                        data = encode_request(request, headers)
                        start_seconds = time.monotonic()
                        status = send_and_read_status(connection.sock, data)
                        seconds = time.monotonic() - start_seconds
                        with self._lock:
                            self._result.record_response(status, seconds)
                        request = self._next_request()
            except (OSError, HttpParserError) as error:
                with self._lock:
                    self._result.record_error(error_text(error))
                time.sleep(PAUSE_SECONDS)

    def _next_request(self) -> Request | None:
        with self._lock:
            return next(self._requests, None)


def send_and_read_status(connection: socket, request: bytes) -> int:
    """
    Send a request, read the whole response, and return its HTTP status.

    :raises OSError: if the connection fails.
    :raises HttpParserError: if the response is malformed.
    """
    connection.sendall(request)
    callbacks = _ParserCallbacks()
    parser = HttpResponseParser(callbacks)
    while not callbacks.is_complete:
        data = connection.recv(_READ_BYTES)
        if not data:
            raise ConnectionError("the connection was closed")
        parser.feed_data(data)
    return parser.get_status_code()


def encode_common_headers(endpoint: Endpoint, credentials: Mapping[str, str]) -> bytes:
    """Encode the HTTP headers shared by all requests to an endpoint."""
    host = re.sub(r"%.*(?=\])", "", urlsplit(endpoint.url).netloc) or "localhost"
    headers = f"Host: {host}\r\nUser-Agent: kvctl\r\n"
    headers += "".join(f"{name}: {value}\r\n" for name, value in credentials.items())
    return headers.encode("ascii")


def encode_request(request: Request, headers: bytes) -> bytes:
    """
    Encode an HTTP/1.1 request.

    Every body is labeled as a form, even JSON, because the v3 gateway ignores the
    content type.
    """
    first = f"{request.method} {request.target} HTTP/1.1\r\n".encode("ascii")
    body = request.body or b""
    if body:
        headers += f"Content-Type: {FORM}\r\nContent-Length: {len(body)}\r\n".encode()
    return b"%b%b\r\n%b" % (first, headers, body)
