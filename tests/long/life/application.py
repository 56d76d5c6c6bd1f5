"""An application that writes and watches while its cluster changes."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from threading import Event

from kvd.client import NoResponse, OutcomeUnknown, RequestRejected
from kvd.client.sync import Client
from kvd.client.v3 import prefix
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until

_PREFIX = "/web/writes/"
_PAUSE_SECONDS = 0.05


class Application:
    """
    A writer of numbered keys, and a watcher of them, each in its own thread.

    Both fail over by themselves. An error that the manual does not predict is fatal.
    """

    def __init__(self):
        self._acknowledged = []  # Pairs of revision and key, like the events.
        self._events = []
        self._numbers = count()
        self._stopping = Event()
        self._client = None

    def connect(self, endpoints, tls):
        """Continue with new settings, from the last event that was received."""
        self.close()
        self._stopping.clear()
        self._client = Client(endpoints, tls=tls)
        after = self._events[-1][0] if self._events else 1
        self._watch = self._client.watch(
            prefix(_PREFIX), after=after, relist=False, timeout=WAIT_TIMEOUT_SECONDS
        )
        threads = ThreadPoolExecutor()
        self._tasks = [threads.submit(self._write), threads.submit(self._receive)]
        threads.shutdown(wait=False)

    def close(self):
        if self._client is None:
            return
        self._stopping.set()
        self._watch.close()
        with self._client:
            for task in self._tasks:
                task.result(WAIT_TIMEOUT_SECONDS)
        self._client = None

    def _write(self):
        while not self._stopping.wait(_PAUSE_SECONDS):
            key = f"{_PREFIX}{next(self._numbers):06}"
            try:
                with suppress(NoResponse, OutcomeUnknown):
                    self._acknowledged.append((self._client.put(key, ""), key))
            except RequestRejected as error:
                # A write can be in flight while authentication is enabled.
                if "user name is empty" not in error.message:
                    raise

    def _receive(self):
        for change in self._watch:
            self._events += [
                (item.kv.mod_revision, item.kv.name) for item in change.events
            ]

    def _wait_until(self, holds, what):
        until(lambda: holds() or any(task.done() for task in self._tasks), what)
        for task in self._tasks:
            assert not task.done(), task.result()

    def wait_for_write(self):
        """Wait for one more write and its event, and return its revision and key."""
        position = len(self._acknowledged)
        self._wait_until(lambda: len(self._acknowledged) > position, "a write")
        write = self._acknowledged[position]
        self._wait_until(lambda: write in self._events, f"the event of {write}")
        return write

    def check_history(self, endpoint, tls, revision):
        """Compare the writes and events up to a revision with one member's keys."""

        def so_far(writes):
            return [write for write in writes if write[0] <= revision]

        with Client(endpoint, tls=tls) as client:
            found = client.range(prefix(_PREFIX), timeout=WAIT_TIMEOUT_SECONDS)
        stored = so_far(sorted((kv.mod_revision, kv.name) for kv in found.kvs))
        acknowledged = self._acknowledged.copy()
        assert acknowledged == sorted(acknowledged)
        assert set(so_far(acknowledged)) <= set(stored)
        assert so_far(self._events) == stored
