"""
Kills and freezes members under client load, and checks the clients' history.

The guarantees checked are:

* Every member ends up with each acknowledged write, at the acknowledged index.
* An acknowledged compare-and-swap happened exactly once.
* A quorum read sees all earlier acknowledged writes.
* A watch misses no event.
"""

import contextlib
import json
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Sequence
from http.client import HTTPConnection, HTTPException
from urllib.parse import quote

import attrs

from kvd.testing.servers import FORM
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import HOST, Server

RESPONSE_SECONDS = 4.0
PAUSE_SECONDS = 0.01  # between two requests of one client


@attrs.frozen
class HttpResult:
    """An HTTP response. Status 0 means that the request's outcome is unknown."""

    status: int
    etcd_index: int
    body: dict

    @property
    def node(self) -> dict:
        return self.body["node"]


class Client:
    """A keep-alive HTTP client that switches to a random member after an error."""

    def __init__(self, ports: Sequence[int], rng: random.Random) -> None:
        self._ports = list(ports)
        self._random = rng
        self._port = rng.choice(self._ports)
        self._connection: HTTPConnection | None = None

    def hop(self) -> None:
        self.close()
        self._port = self._random.choice(self._ports)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def fetch(
        self, method: str, path: str, seconds: float = RESPONSE_SECONDS, **form: object
    ) -> HttpResult:
        """Send a request once, without retries, which could duplicate a write."""
        body = "&".join(f"{name}={quote(str(form[name]))}" for name in form) or None
        if self._connection is None:
            self._connection = HTTPConnection(HOST, self._port, timeout=seconds)
        try:
            self._connection.request(method, path, body, FORM if body else {})
            response = self._connection.getresponse()
            content = response.read()
            parsed = json.loads(content)
        except OSError, HTTPException, ValueError:
            self.hop()
            return HttpResult(0, 0, {})
        if response.status >= 500:
            self.hop()
        index = int(response.getheader("X-Etcd-Index") or 0)
        return HttpResult(response.status, index, parsed)


class ClientHistory:
    """
    The operations that clients attempted and had acknowledged, and any violations.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.writes: dict[str, tuple[str, int]] = {}
        self.tried: dict[str, str] = {}
        self.swaps: dict[int, int] = {}
        self.posts: dict[str, tuple[str, int]] = {}
        self.watched: dict[int, str] = {}
        self.watch_passed = 0
        self.streams: list[tuple[int, list[int]]] = []
        self.problems: list[str] = []
        self.kills = 0
        self.leader_kills = 0
        self.freezes = 0

    def note(self, change: Callable[[ClientHistory], None]) -> None:
        with self._lock:
            change(self)

    def has_enough(self) -> bool:
        """
        Return whether there were enough operations and faults to expose a violation.
        """
        streamed = sum(len(seen) for _, seen in self.streams)
        return (
            self.kills + self.freezes >= 5
            and len(self.writes) > 80
            and min(len(self.swaps), len(self.watched), streamed) > 20
        )

    def problem(self, text: str) -> None:
        self.note(lambda history: history.problems.append(text))


class Torture:
    """
    Runs client workloads while killing and freezing members.

    :param servers: a running cluster whose ``event-history`` is large enough for the
        run.
    :param seed: seeds all random choices. Thread scheduling is not deterministic.
    """

    def __init__(self, servers: Sequence[Server], *, seed: int, seconds: float) -> None:
        self.servers = list(servers)
        self.seed = seed
        self.seconds = seconds
        self.history = ClientHistory()
        self._ports = [server.port for server in servers]
        self._over = threading.Event()
        self._clients: list[Client] = []

    def random(self, role: str) -> random.Random:
        return random.Random(f"{self.seed} {role}")

    def run(self) -> ClientHistory:
        """
        Run the workloads and faults, and return the history once all members are ready.
        """
        roles: list[tuple[str, Callable[[random.Random], None]]] = [
            *((f"writer{number}", self._write(number)) for number in range(4)),
            ("swapper0", self._swap),
            ("swapper1", self._swap),
            ("poster", self._post),
            ("watcher", self._watch),
            ("streamer", self._stream),
        ]
        threads = [
            threading.Thread(target=self._guard, args=(name, act), daemon=True)
            for name, act in roles
        ]
        for thread in threads:
            thread.start()
        try:
            self._inject_faults(self.random("nemesis"))
        finally:
            self._over.set()
            for thread in threads:
                thread.join(WAIT_TIMEOUT_SECONDS)
        assert not any(thread.is_alive() for thread in threads)
        for client in self._clients:
            client.close()
        return self.history

    def _guard(self, name: str, act: Callable[[random.Random], None]) -> None:
        try:
            act(self.random(name))
        except Exception as problem:
            self.history.problem(f"{name} broke: {problem!r}")

    # -- Fault injection ---------------------------------------------------------------

    def _inject_faults(self, rng: random.Random) -> None:
        end = time.monotonic() + self.seconds
        latest = end + WAIT_TIMEOUT_SECONDS  # extra time for a busy machine
        while not self.history.problems and (
            time.monotonic() < end
            or (time.monotonic() < latest and not self.history.has_enough())
        ):
            time.sleep(rng.uniform(0.2, 1.0))
            leader = next(
                (item for item in self.servers if item.leader_name() == item.name), None
            )
            victims = rng.sample(self.servers, 2)
            if leader is not None and rng.random() < 0.75:
                victims.remove(leader) if leader in victims else victims.pop()
                victims.insert(0, leader)
            if rng.random() < 0.2:
                self._freeze(victims[0], rng.uniform(0.3, 3.0))
                continue
            count = 2 if rng.random() < 0.2 else 1
            for victim in victims[:count]:
                victim.kill()
                self.history.kills += 1
                self.history.leader_kills += victim is leader
            time.sleep(rng.uniform(0.0, 1.5))
            for victim in victims[:count]:
                victim.start()
            # Sometimes skip the wait, so that a member can be killed during startup.
            if rng.random() < 0.8:
                for victim in victims[:count]:
                    victim.wait_ready()
        for server in self.servers:
            server.wait_ready()

    def _freeze(self, victim: Server, seconds: float) -> None:
        """
        Suspend a member as a hypervisor might, so that it resumes with stale state.
        """
        os.kill(victim.pid, signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            os.kill(victim.pid, signal.SIGCONT)
        self.history.freezes += 1

    # -- Client workloads --------------------------------------------------------------

    def _client(self, rng: random.Random) -> Client:
        self._clients.append(Client(self._ports, rng))
        return self._clients[-1]

    def _keep_running(self) -> bool:
        return not self._over.wait(PAUSE_SECONDS)

    def _write(self, number: int) -> Callable[[random.Random], None]:
        def write(rng: random.Random) -> None:
            client, other = self._client(rng), self._client(rng)
            serial = 0
            while self._keep_running():
                serial += 1
                key = f"/torture/w{number}/{serial}"
                value = f"{number}-{serial}-" + "x" * rng.randrange(4000)
                self.history.note(lambda history: history.tried.update({key: value}))
                response = client.fetch("PUT", f"/v2/keys{key}", value=value)
                if response.status not in (200, 201):
                    continue
                index = response.node["modifiedIndex"]
                self.history.note(
                    lambda history: history.writes.update({key: (value, index)})
                )
                if serial % 5 == 0:
                    other.hop()
                    seen = other.fetch("GET", f"/v2/keys{key}?quorum=true")
                    if seen.status not in (0, 200, 500, 503, 504):
                        self.history.problem(f"{key} acknowledged, then read as {seen}")
                    if seen.status == 200 and seen.node["value"] != value:
                        self.history.problem(f"{key} acknowledged, then read as {seen}")
                if serial % 20 == 0:
                    client.hop()

        return write

    def _swap(self, rng: random.Random) -> None:
        """Count upwards by compare-and-swap; each number is reached once."""
        client = self._client(rng)
        path = "/v2/keys/torture-counter"
        while self._keep_running():
            seen = client.fetch("GET", f"{path}?quorum=true")
            if seen.status == 404:
                client.fetch("PUT", f"{path}?prevExist=false", value=0)
            if seen.status != 200:
                continue
            now = int(seen.node["value"])
            response = client.fetch("PUT", f"{path}?prevValue={now}", value=now + 1)
            if response.status == 200:
                index = response.node["modifiedIndex"]

                def note(
                    history: ClientHistory, reached: int = now + 1, index: int = index
                ) -> None:
                    if reached in history.swaps:
                        history.problems.append(f"the counter reached {reached} twice")
                    history.swaps[reached] = index

                self.history.note(note)

    def _post(self, rng: random.Random) -> None:
        client = self._client(rng)
        serial = 0
        while self._keep_running():
            serial += 1
            response = client.fetch("POST", "/v2/keys/torture-queue", value=serial)
            if response.status == 201:
                key, index = response.node["key"], response.node["modifiedIndex"]

                def note(
                    history: ClientHistory,
                    key: str = key,
                    index: int = index,
                    value: int = serial,
                ) -> None:
                    if key in history.posts:
                        history.problems.append(f"{key} was given out twice")
                    history.posts[key] = (str(value), index)

                self.history.note(note)

    def _watch(self, rng: random.Random) -> None:
        """Watch one writer's keys with long polls, on any member that responds."""
        client = self._client(rng)
        wanted = 1
        while not self._over.is_set():
            response = client.fetch(
                "GET",
                f"/v2/keys/torture/w0?wait=true&recursive=true&waitIndex={wanted}",
                seconds=1.0,
            )
            if response.status == 0 or response.status >= 500:
                continue
            if response.status != 200:
                self.history.problem(f"the watch from {wanted} was answered {response}")
                return
            index = response.node["modifiedIndex"]
            if index < wanted:
                self.history.problem(f"the watch from {wanted} got {index}")
            self.history.watched[index] = response.node["key"]
            self.history.watch_passed = index
            wanted = index + 1

    def _stream(self, rng: random.Random) -> None:
        """
        Watch another writer's keys with streams, each starting at the current index.
        """
        path = "/v2/keys/torture/w1?wait=true&recursive=true&stream=true"
        while not self._over.wait(PAUSE_SECONDS):
            connection = HTTPConnection(HOST, rng.choice(self._ports), timeout=2)
            with (
                contextlib.closing(connection),
                contextlib.suppress(OSError, HTTPException, ValueError),
            ):
                connection.request("GET", path)
                response = connection.getresponse()
                if response.status != 200:
                    continue
                seen: list[int] = []
                start = int(response.getheader("X-Etcd-Index") or 0)
                self.history.streams.append((start, seen))
                while not self._over.is_set() and (line := response.readline()):
                    seen.append(json.loads(line)["node"]["modifiedIndex"])


def tree(server: Server) -> tuple[int, dict[str, dict]]:
    """The etcd index and all leaves of one member, by key."""
    connection = HTTPConnection(HOST, server.port, timeout=WAIT_TIMEOUT_SECONDS)
    with contextlib.closing(connection):
        connection.request("GET", "/v2/keys/?recursive=true&sorted=true&quorum=false")
        response = connection.getresponse()
        body = json.loads(response.read())
    leaves: dict[str, dict] = {}
    waiting = [body["node"]]
    while waiting:
        node = waiting.pop()
        if node.get("dir"):
            waiting.extend(node.get("nodes", ()))
        else:
            leaves[node["key"]] = node
    return int(response.getheader("X-Etcd-Index") or 0), leaves


def converged_trees(
    servers: Sequence[Server], seconds: float = WAIT_TIMEOUT_SECONDS
) -> list[tuple[int, dict[str, dict]]]:
    """
    Wait until all members' trees are equal or the timeout expires, and return them.
    """
    end = time.monotonic() + seconds
    while True:
        trees = [tree(server) for server in servers]
        if all(item == trees[0] for item in trees) or time.monotonic() > end:
            return trees
        time.sleep(0.2)


def find_violations(history: ClientHistory, leaves: dict[str, dict]) -> list[str]:
    """
    Return the violations found by comparing the client history with the final tree.
    """
    problems = list(history.problems)
    for key, (value, index) in [*history.writes.items(), *history.posts.items()]:
        node = leaves.get(key)
        if node is None or (node["value"], node["modifiedIndex"]) != (value, index):
            problems.append(
                f"{key}={value} at {index} was acknowledged, there is {node}"
            )
    for key, node in leaves.items():
        if key.startswith("/torture/") and history.tried.get(key) != node["value"]:
            problems.append(f"{node} was never written")
    counter = int(leaves["/torture-counter"]["value"]) if history.swaps else 0
    if history.swaps and counter < max(history.swaps):
        problems.append(
            f"the counter is {counter}, {max(history.swaps)} was acknowledged"
        )
    indexes = [
        index for _, index in [*history.writes.values(), *history.posts.values()]
    ]
    indexes += history.swaps.values()
    if len(set(indexes)) != len(indexes):
        problems.append("two acknowledged writes have the same index")
    for key, (_, index) in history.writes.items():
        missed = index <= history.watch_passed and index not in history.watched
        if key.startswith("/torture/w0/") and missed:
            problems.append(f"the watch passed {index} and did not see {key}")
    written = {
        index
        for key, (_, index) in history.writes.items()
        if key.startswith("/torture/w1/")
    }
    for start, seen in history.streams:
        if seen != sorted(set(seen)) or (seen and seen[0] <= start):
            problems.append(f"a stream after {start} went {seen}")
        passed = {item for item in written if start < item <= max(seen, default=0)}
        if passed - set(seen):
            problems.append(f"a stream after {start} did not see {passed - set(seen)}")
    return problems
