"""
Sends the same requests to two servers, and reports how the responses differ.

Before each row (:mod:`tests.conformance.rows`), filler writes bring both stores to the
same index. Indexes, in-order key names and raw bodies can then be compared directly.
Only times, Raft positions and unsorted listings need normalizing
(:mod:`tests.conformance.normalization`).
"""

import itertools
import json
import time
from collections.abc import Iterator, Sequence

from tests.conformance.normalization import (
    EXPIRATION,
    LENGTH,
    NormalizedResponse,
    describe_difference,
    epoch_seconds,
    normalize_body,
    normalize_response,
)
from tests.conformance.rows import (
    JsonStep,
    RawStep,
    Row,
    Step,
    fill_placeholders,
    is_waiting_step,
    request_bytes,
)
from tests.conformance.wire import (
    Connection,
    ConnectionClosed,
    ResponseTimeout,
    WireResponse,
)
from tests.support.polling import WAIT_TIMEOUT_SECONDS

QUIET_SECONDS = 0.15
LISTEN_SECONDS = 0.01
LATE_SECONDS = 10.0
RESPONSE_SECONDS = 30.0  # longer than any request timeout of the servers
ATTEMPTS_MAX = 20


class ComparedServer:
    """
    One of the two servers under comparison, with its connections.

    :ivar names: maps server-specific strings, such as IDs, to shared placeholders.
    """

    def __init__(self, port: int, names: dict[str, str] | None = None) -> None:
        self.port = port
        self._names = names or {}
        self._main: Connection | None = None
        self._watches: dict[str, Connection] = {}

    def close(self) -> None:
        """Close all connections."""
        for watch in self._watches.values():
            watch.close()
        self._watches.clear()
        if self._main is not None:
            self._main.close()
            self._main = None

    def fetch(
        self, method: str, target: str, form: str | None = None, *, user: str = ""
    ) -> WireResponse:
        """
        Send a request on the main connection.

        :param user: ``name:password``, or ``=`` followed by a literal Authorization
            header with dots for spaces.
        """
        request = request_bytes(method, target, form, user)
        return self.exchange(request, head=method == "HEAD")

    def exchange(self, data: bytes, *, head: bool = False) -> WireResponse:
        """Send an encoded request on the main connection, and read the response."""
        if self._main is None:
            self._main = Connection(self.port, RESPONSE_SECONDS)
        self._main.send(data)
        try:
            response = self._main.read_response(head=head)
        except ConnectionClosed, ResponseTimeout:
            self._main.close()
            self._main = None
            raise
        if response.header("Connection") == "close" or response.framing == "close":
            self._main.close()
            self._main = None
        return response

    def etcd_index(self) -> int:
        return int(self.fetch("GET", "/v2/keys/").header("X-Etcd-Index") or -1)

    def counters(self) -> dict[str, int]:
        """
        Return the store's statistics, except those that change asynchronously.

        Closed connections and expired TTLs update those counters at unpredictable
        times.
        """
        counters: dict[str, int] = json.loads(self.fetch("GET", "/v2/stats/store").body)
        return {
            name: count
            for name, count in counters.items()
            if name not in {"watchers", "expireCount"}
        }

    def step(self, step: Step) -> NormalizedResponse:
        """Run a step and return the normalized response. Server errors do not raise."""
        try:
            if isinstance(step, RawStep):
                return self._raw(step)
            if isinstance(step, JsonStep):
                return self._json(step)
            return self._run_text_step(step)
        except ConnectionClosed as closed:
            return NormalizedResponse(f"(closed: {closed})")
        except ResponseTimeout as silent:
            return NormalizedResponse(f"(silent: {silent})")

    def _run_text_step(self, step: str) -> NormalizedResponse:
        words = step.split(maxsplit=2)
        if words[0].endswith(">"):
            return self._open(words[0][:-1], step.partition(" ")[2])
        if words[0].endswith("<"):
            return self._next(words[0][:-1], words[1] if len(words) > 1 else "event")
        if words[0] == "as":
            return self._request(*words[2].split(maxsplit=2), user=words[1])
        if words[1] == "gone":
            if words[0] == "until":
                return self._until_gone(words[2])
            self._watches.pop(words[0]).close()
            return NormalizedResponse("gone")
        if words[1] == "x":
            for _ in range(int(words[0]) - 1):
                self._run_text_step(words[2])
            return self._run_text_step(words[2])
        return self._request(*words)

    def _request(
        self, method: str, target: str, form: str | None = None, *, user: str = ""
    ) -> NormalizedResponse:
        now = time.time()
        response = self.fetch(method, target, form, user=user)
        if method == "HEAD" and "wait" not in target and not user:
            response = self._check_head_length(response, target)
        return self._normalize(response, now, sorted_nodes="sorted=true" in target)

    def _json(self, step: JsonStep) -> NormalizedResponse:
        now = time.time()
        response = self.exchange(step.request)
        return self._normalize(response, now, sorted_nodes=True)

    def _check_head_length(self, response: WireResponse, target: str) -> WireResponse:
        """
        Check a HEAD response's length against a GET, since timestamps make it vary.
        """
        length = self.fetch("GET", target).header("Content-Length")
        return response._replace(
            headers=tuple(
                (name, "<same as for GET>" if name == "Content-Length" else value)
                if value == length
                else (name, value)
                for name, value in response.headers
            )
        )

    def _open(self, name: str, step: str) -> NormalizedResponse:
        if name in self._watches:
            self._watches[name].close()
        watch = self._watches[name] = Connection(self.port)
        watch.send(request_bytes(*step.split(maxsplit=2)))
        response = watch.read_head()
        if response.header("Transfer-Encoding") is None:
            del self._watches[name]
            response = watch.read_body(response)
            watch.close()
        return self._normalize(response, time.time(), sorted_nodes=True)

    def _next(self, name: str, what: str) -> NormalizedResponse:
        watch = self._watches[name]
        if what == "nothing":
            try:
                return NormalizedResponse(f"event {watch.read_chunk(QUIET_SECONDS)!r}")
            except ResponseTimeout:
                return NormalizedResponse("nothing")
        chunk = watch.read_chunk()
        if what == "end":
            return NormalizedResponse(f"ended {chunk!r}")
        return NormalizedResponse(*normalize_body(chunk, time.time()))

    def _until_gone(self, target: str) -> NormalizedResponse:
        deadline = time.monotonic() + WAIT_TIMEOUT_SECONDS
        while True:
            response = self.fetch("GET", target)
            if response.code == 404 or time.monotonic() > deadline:
                return self._normalize(response, time.time(), sorted_nodes=False)
            time.sleep(0.02)

    def _raw(self, raw: RawStep) -> NormalizedResponse:
        connection = Connection(self.port, timeout_seconds=5.0)
        seen: list[NormalizedResponse] = []
        try:
            connection.send(raw.data)
            if raw.finish:
                connection.finish_sending()
            for number in range(raw.response_count):
                now = time.time()
                response = connection.read_response(head=raw.heads)
                seen.append(self._normalize(response, now, sorted_nodes=False))
                if number == 0 and raw.then:
                    connection.send(raw.then)
            ends = "open" if connection.still_open() else "closed"
        except ConnectionClosed:
            ends = "closed"
        except ResponseTimeout:
            ends = "silent"
        finally:
            connection.close()
        text = "\n---\n".join(item.text for item in seen)
        return NormalizedResponse(
            f"{text}\n--- then {ends}",
            tuple(itertools.chain.from_iterable(item.numbers for item in seen)),
        )

    def delete_keys(self, prefix: str) -> None:
        """Delete the row's keys, once none of them is about to expire."""
        deadline = time.monotonic() + WAIT_TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            response = self.fetch("GET", f"{prefix}?recursive=true")
            ends = EXPIRATION.findall(response.body)
            if not any(epoch_seconds(*end) < time.time() + 0.1 for end in ends):
                break
            time.sleep(0.02)
        self.fetch("DELETE", f"{prefix}?recursive=true")

    def listen(self, received: dict[str, list[NormalizedResponse]]) -> bool:
        """
        Read the pending events of the open watches. Return True if there were any.
        """
        news = False
        for name, watch in list(self._watches.items()):
            words = received.setdefault(name, [])
            try:
                while True:
                    chunk = watch.read_chunk(LISTEN_SECONDS)
                    words.append(
                        NormalizedResponse(*normalize_body(chunk, time.time()))
                    )
                    news = True
                    if not chunk:
                        self._watches.pop(name).close()
                        break
            except ResponseTimeout:
                pass
            except ConnectionClosed as closed:
                words.append(NormalizedResponse(f"(closed: {closed})"))
                self._watches.pop(name).close()
        return news

    def _normalize(
        self, response: WireResponse, now: float, *, sorted_nodes: bool
    ) -> NormalizedResponse:
        seen = normalize_response(response, now, sorted_nodes=sorted_nodes)
        text = seen.text
        if any(own.encode() in response.body for own in self._names):
            text = LENGTH.sub("Content-Length: <length>", text, count=1)
        return seen._replace(text=self._replace_own_names(text))

    def _replace_own_names(self, text: str) -> str:
        for own, common in self._names.items():
            text = text.replace(own, common)
        return text


class ServerPair:
    """Two servers that receive the same requests, and are kept at the same index."""

    def __init__(self, oracle: ComparedServer, subject: ComparedServer) -> None:
        self.oracle = oracle
        self.subject = subject
        self._numbers = itertools.count(1)
        self._typing_seconds = 0.0
        """The longest time that a row spent between two waiting steps."""

    @property
    def sides(self) -> tuple[ComparedServer, ComparedServer]:
        return self.oracle, self.subject

    def close(self) -> None:
        for side in self.sides:
            side.close()

    def fresh_prefix(self) -> str:
        """Return a key prefix that no row has used, the same for both servers."""
        return f"/t{next(self._numbers)}"

    def align(self) -> int:
        """Bring both stores to the same index, and return it."""
        while True:
            oracle, subject = (side.etcd_index() for side in self.sides)
            if oracle == subject:
                return oracle
            lagging = self.oracle if oracle < subject else self.subject
            for _ in range(abs(oracle - subject)):
                lagging.fetch("PUT", "/v2/keys/_filler", "value=")

    def difference(self, row: Row) -> str:
        """
        Run a row on both servers, and return the first difference or an empty string.

        On a busy machine, a TTL may expire between two steps on only one server. A row
        that ran that slowly is retried.
        """
        for _ in range(ATTEMPTS_MAX):
            difference = self._first_difference(row)
            if not difference or self._typing_seconds < row.shortest_ttl / 2:
                break
        return difference

    def _first_difference(self, row: Row) -> str:
        prefix = f"/v2/keys{self.fresh_prefix()}"
        self._typing_seconds = 0.0
        try:
            difference = next(self._differences(row, prefix), "")
            for side in self.sides:
                side.delete_keys(prefix)
            return difference
        finally:
            self.close()

    def _differences(self, row: Row, prefix: str) -> Iterator[str]:
        base = self.align()
        before = [side.counters() for side in self.sides]
        yield from self.step_differences(row.steps, prefix, base)
        if row.counts_comparable:
            oracle, subject = (
                {name: value - past[name] for name, value in side.counters().items()}
                for side, past in zip(self.sides, before, strict=True)
            )
            if oracle != subject:
                yield f"store counters rose by\n--- etcd\n{oracle}\n--- kvd\n{subject}"
        if row.listens:
            yield from self._watch_event_differences()

    def step_differences(
        self, steps: Sequence[Step], prefix: str = "", base: int = 0
    ) -> Iterator[str]:
        """Run the steps on both servers, and yield each difference."""
        started = time.monotonic()
        for number, step in enumerate(steps, start=1):
            ready = fill_placeholders(step, prefix, base)
            if isinstance(ready, str) and ready.startswith("pause "):
                time.sleep(float(ready.split()[1]))  # sleep once for both servers
                started = time.monotonic()
                continue
            results = [side.step(ready) for side in self.sides]
            is_lenient = isinstance(step, RawStep) and step.any_400
            if is_lenient and all(
                result.text.startswith("HTTP/1.1 400 ") for result in results
            ):
                continue
            difference = describe_difference(*results)
            now = time.monotonic()
            if is_waiting_step(ready):
                started = now
            self._typing_seconds = max(self._typing_seconds, now - started)
            if difference:
                yield f"step {number}, {ready}:\n{difference}"

    def _watch_event_differences(self) -> Iterator[str]:
        """
        Yield the differences between the events of the open watches.

        A late event is waited for, and a missing event is reported.
        """
        received: list[dict[str, list[NormalizedResponse]]] = [{}, {}]
        deadline = time.monotonic() + LATE_SECONDS
        while True:
            news = [
                side.listen(words)
                for side, words in zip(self.sides, received, strict=True)
            ]
            if _same_words(*received) and not any(news):
                return
            if time.monotonic() > deadline:
                yield f"watches heard\n--- etcd\n{received[0]}\n--- kvd\n{received[1]}"
                return


def _same_words(
    oracle: dict[str, list[NormalizedResponse]],
    subject: dict[str, list[NormalizedResponse]],
) -> bool:
    return oracle.keys() == subject.keys() and all(
        len(words) == len(subject[name])
        and not any(
            describe_difference(*item)
            for item in zip(words, subject[name], strict=True)
        )
        for name, words in oracle.items()
    )
