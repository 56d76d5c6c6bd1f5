"""The load of a benchmark: clients that send one request after the other."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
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
from kvd.cli.kvctl.wire import Request, Wire, error_text

ERRORS_MAX: Final = 100
PAUSE_SECONDS: Final = 0.1  # after a request that failed
_TELL_SECONDS: Final = 0.2
_LAST_ANSWERS_SECONDS: Final = 5.0
_READ_BYTES: Final = 1 << 16


@attrs.define
class Result:
    """
    The latencies and errors of a load.

    :ivar latencies: number of answers by their latency in seconds, which is rounded to three
        digits: any number of them takes the memory of some thousands.
    :ivar errors: number of errors of each kind, by their words; ``ERRORS_MAX`` different
        ones, the rest together.
    :ivar taken_seconds: duration of the load, once it is over.
    """

    latencies: Counter[float] = attrs.field(factory=Counter)
    errors: Counter[str] = attrs.field(factory=Counter)
    taken_seconds: float = 0.0

    def answered(self, status: int, seconds: float) -> None:
        if status in {200, 201}:
            self.latencies[float(f"{seconds:.3g}")] += 1
        else:
            self.failed(f"status {status}")

    def failed(self, why: str) -> None:
        known = why in self.errors or len(self.errors) < ERRORS_MAX
        self.errors[why if known else "other errors"] += 1

    @property
    def done(self) -> int:
        """The number of finished requests."""
        return self.latencies.total() + self.errors.total()


class _Answer:
    """Notes for the parser that an answer has come to its end."""

    is_complete = False

    def on_message_complete(self) -> None:
        self.is_complete = True


@attrs.define(eq=False)
class Load:
    """
    A number of clients, spread over the endpoints, which send requests until these end.

    Each has a thread and a connection, and one whose request fails goes on with the next
    endpoint. httptools reads the answers: ``http.client`` needs more processor time for one
    than a server does to give it.

    :param answer_seconds: time limit for an answer; 0: none.
    :param result: grows meanwhile.
    """

    _wire: Wire
    _endpoints: Sequence[Endpoint]
    _clients: int
    _answer_seconds: float
    _requests: Iterator[Request]
    _result: Result
    _lock: Lock = attrs.field(factory=Lock, init=False)

    def run(self, tell: Callable[[float], object]) -> None:
        """
        Send the requests; returns when all are answered. Interrupted, it sends no more, and
        waits a while for those under way: they could write after the keys are removed.

        :param tell: called now and then, with the seconds since the beginning.
        """
        begun_seconds = time.monotonic()
        with ThreadPool(self._clients) as pool:
            working = None
            try:
                working = pool.map_async(self._client, range(self._clients), 1)
                while not working.ready():
                    tell(time.monotonic() - begun_seconds)
                    working.wait(_TELL_SECONDS)
            finally:
                self._requests = iter(())
                self._result.taken_seconds = time.monotonic() - begun_seconds
                if working is not None:
                    working.wait(_LAST_ANSWERS_SECONDS)
            working.get()

    def _client(self, number: int) -> None:
        first = number % len(self._endpoints)
        for endpoint in islice(cycle(self._endpoints), first, None):
            request = self._next()
            if request is None:
                return
            head = head_of(endpoint, self._wire.authorization)
            try:
                with closing(self._wire.new_connection(endpoint)) as connection:
                    connection.limit(self._answer_seconds or None)
                    connection.connect()
                    while request is not None:
                        data = rendered(request, head)
                        begun_seconds = time.monotonic()
                        status = status_of(connection.sock, data)
                        seconds = time.monotonic() - begun_seconds
                        with self._lock:
                            self._result.answered(status, seconds)
                        request = self._next()
            except (OSError, HttpParserError) as error:
                with self._lock:
                    self._result.failed(error_text(error))
                time.sleep(PAUSE_SECONDS)

    def _next(self) -> Request | None:
        with self._lock:
            return next(self._requests, None)


def status_of(connection: socket, request: bytes) -> int:
    """
    Send a request; return the status of its answer, once that is complete.

    :raises OSError: or HttpParserError: there is none.
    """
    connection.sendall(request)
    answer = _Answer()
    parser = HttpResponseParser(answer)
    while not answer.is_complete:
        data = connection.recv(_READ_BYTES)
        if not data:
            raise ConnectionError("the connection was closed")
        parser.feed_data(data)
    return parser.get_status_code()


def head_of(endpoint: Endpoint, authorization: str) -> bytes:
    """The headers that all requests to an endpoint have."""
    host = urlsplit(endpoint.url).netloc or "localhost"
    head = f"Host: {host}\r\nUser-Agent: kvctl\r\n"
    if authorization:
        head += f"Authorization: {authorization}\r\n"
    return head.encode("ascii")


def rendered(request: Request, head: bytes) -> bytes:
    """Encode a request; a body is a form."""
    first = f"{request.method} {request.target} HTTP/1.1\r\n".encode("ascii")
    if not request.body:
        return b"%b%b\r\n" % (first, head)
    return (
        b"%b%bContent-Type: application/x-www-form-urlencoded\r\n"
        b"Content-Length: %d\r\n\r\n%b" % (first, head, len(request.body), request.body)
    )
