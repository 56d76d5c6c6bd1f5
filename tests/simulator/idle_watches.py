"""Watchers of rarely changed keys, in a cluster that compacts by itself."""

from random import Random
from typing import TYPE_CHECKING

from twisted.python.failure import Failure

from kvd.errors import Unavailable
from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.mvcc.watchers import prefix_range_end
from kvd.store.protobuf import messages as pb
from tests.simulator.random_client import RandomClient
from tests.simulator.v3_clients import V3WatchingClient
from tests.simulator.v3_history import WatchSession

if TYPE_CHECKING:
    from tests.simulator.cluster import CheckedCluster
    from tests.simulator.member import CheckedRun

_PREFIXES = (b"idle/a/", b"idle/c/")
_BUSY_PREFIX = b"idle/b/"


class IdleWatches(RandomClient):
    """Writes mostly beside the watched prefixes, and compacts as a member does."""

    think_seconds = 0.08

    def __init__(self, number: int, cluster: CheckedCluster, random: Random) -> None:
        super().__init__(number, cluster, random)
        self._watchers = [
            _IdleWatcher(number, cluster, random, prefix) for prefix in _PREFIXES
        ]

    def start(self) -> None:
        super().start()
        for watcher in self._watchers:
            watcher.start()

    def stop(self) -> None:
        super().stop()
        for watcher in self._watchers:
            watcher.stop()

    def _send_request(self, run: CheckedRun) -> None:
        random = self._random
        prefix = random.choice(_PREFIXES) if random.random() < 0.3 else _BUSY_PREFIX
        put = pb.PutRequest(key=prefix + b"%d" % random.randrange(2))
        end = prefix_range_end(prefix) or b""
        revision = run.v3.revision - random.randrange(2)
        requests = (
            pb.Request(put=put),
            pb.Request(delete_range=pb.DeleteRangeRequest(key=prefix, range_end=end)),
            pb.Request(compaction=pb.CompactionRequest(revision=revision)),
        )
        if run.process.alive:
            body = encode_internal_request(random.choice(requests))
            run.node.propose("v3", body).addErrback(self._ignore_unavailable)

    def _ignore_unavailable(self, failure: Failure) -> None:
        if not isinstance(failure.value, Unavailable):
            self._cluster.report_problem(failure.value)


class _IdleWatcher(V3WatchingClient):
    """Resumes at an old revision, as a client without progress notifications does."""

    _is_compacted = False

    def _start_revision(self, run: CheckedRun) -> int:
        start = max(self.next_revision - self._random.randrange(8), 2)
        self._is_compacted = start < run.v3.compacted_revision
        return start

    def _on_response(
        self, response: pb.WatchResponse, session: WatchSession
    ) -> WatchSession:
        if self._is_compacted and not response.created:
            self._is_compacted = False
            self._cluster.counts["v3_idle_watch_resumed"] += not response.canceled
        return super()._on_response(response, session)
