"""Records the cluster's event history, against which the workers' logs are checked."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Sequence

import attrs

from tests.integration.contention.worker import END_SECONDS, WorkerFailed
from tests.integration.torture import Client
from tests.servers import Server


@attrs.frozen
class HistoryEvent:
    """One v2 watch event."""

    index: int
    action: str
    key: str
    value: str | None
    created_index: int

    @property
    def removed(self) -> bool:
        return self.action in {"delete", "compareAndDelete", "expire"}


class HistoryRecorder:
    """
    Records all events under a directory, using long polls in a thread.

    :ivar events: the events read so far.
    :param servers: running members whose ``event-history`` is large enough for the run.
    """

    def __init__(self, servers: Sequence[Server], directory: str, seed: int) -> None:
        self._ports = [item.port for item in servers]
        self._random = random.Random(f"{seed} chronicle")
        self._directory = directory
        self._next = 1 + max(item.etcd_index() for item in servers)
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._problem = ""
        self._last = f"{directory}/that-is-all"
        self.events: list[HistoryEvent] = []

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._over.set()
        self._thread.join(END_SECONDS)

    def finish(self) -> list[HistoryEvent]:
        """Write a sentinel key, wait for its event, and return all events before it."""
        client = Client(self._ports, self._random)
        deadline = time.monotonic() + END_SECONDS
        while not any(item.key == self._last for item in self.events):
            client.fetch("PUT", f"/v2/keys{self._last}?prevExist=false", value="")
            if self._problem or time.monotonic() > deadline:
                raise WorkerFailed(
                    f"the chronicle ends at {self._next}: {self._problem}"
                )
            time.sleep(0.1)
        client.close()
        self.stop()
        return self.events[:-1]

    def _read(self) -> None:
        client = Client(self._ports, self._random)
        path = f"/v2/keys{self._directory}?wait=true&recursive=true&waitIndex="
        while not self._over.is_set():
            response = client.fetch("GET", f"{path}{self._next}", seconds=2.0)
            if response.status == 0 or response.status >= 500:
                continue
            if response.status != 200:
                self._problem = str(response)
                break
            node = response.node
            happened = HistoryEvent(
                index=node["modifiedIndex"],
                action=response.body["action"],
                key=node["key"],
                value=node.get("value"),
                created_index=node["createdIndex"],
            )
            self._next = happened.index + 1
            self.events.append(happened)
        client.close()
