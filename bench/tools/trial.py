"""Defines a row of the benchmark, and one run of its steps."""

import resource
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import attrs

from bench.table import BenchFailed
from bench.tools.clusters import Cluster, Setup
from tests.support.servers import Implementation, Server

# A server is idle once it uses less than a tenth of a core during one sample.
_SAMPLE_SECONDS = 0.01
_IDLE_SHARE = 0.1
_SAMPLES_MAX = 200


@attrs.define
class Trial:
    """
    One run of a row's steps on one cluster.

    :ivar keys: the keys with which the cluster was filled.
    :ivar items: the size of the row's input.
    :ivar directory: an empty directory, which is the commands' working directory.
    :ivar servers: the processes whose CPU time counts, besides the client's.
    :ivar fields: the values for the placeholders in commands.
    :ivar cleanup: stops what the steps have started, at the end of the trial.
    :ivar target: the cluster to which the row copies keys, if it has started one.
    :ivar seconds: the CPU time of the timed steps so far.
    """

    cluster: Cluster
    keys: Mapping[str, str]
    items: int
    directory: Path
    servers: list[Server]
    fields: dict[str, str]
    cleanup: ExitStack
    target: Cluster | None = None
    seconds: float = 0.0

    @contextmanager
    def timing_servers(self) -> Iterator[None]:
        """Count the servers' CPU time, including the work that they do afterward."""
        before = self._cpu_seconds_when_idle()
        yield
        self.seconds += self._cpu_seconds_when_idle() - before

    @contextmanager
    def timing_commands(self) -> Iterator[None]:
        """Count the CPU time of the child processes that exit inside the block."""
        before = _children_cpu_seconds()
        yield
        self.seconds += _children_cpu_seconds() - before

    def _cpu_seconds_when_idle(self) -> float:
        used = sum(server.cpu_seconds() for server in self.servers)
        for _ in range(_SAMPLES_MAX):
            time.sleep(_SAMPLE_SECONDS)
            before, used = used, sum(server.cpu_seconds() for server in self.servers)
            if used - before < _SAMPLE_SECONDS * _IDLE_SHARE * len(self.servers):
                break
        return used


Step = Callable[[Trial], None]


@attrs.frozen
class Row:
    """
    One operation, as the steps that kvd's tool and its peer need for it.

    :ivar peer: the peer's name, or "" if there is none.
    :ivar items: the size of the large input. The default is that of the store.
    :ivar goal: the highest ratio of CPU times that the project aims for.
    :ivar peer_server: the kind of cluster on which the peer runs.
    """

    name: str
    ours: Sequence[Step]
    theirs: Sequence[Step] = ()
    peer: str = ""
    setup: Setup = Setup.SINGLE
    items: int = attrs.Factory(lambda row: row.setup.keys, takes_self=True)
    goal: float | None = None
    peer_server: Implementation = Implementation.ETCD


def require_equal(what: str, found: object, expected: object) -> None:
    """Fail the row unless an operation had the expected result."""
    if found != expected:
        raise BenchFailed(f"{what}: {found!r:.300} instead of {expected!r:.300}")


def _children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
