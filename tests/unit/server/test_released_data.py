"""An embedded member frees its data when it stops, without a garbage collection."""

import gc
import tracemalloc

import pytest

from kvd.server.service import KvdService
from kvd.testing import InMemoryCluster
from kvd.testing.memory import host

VALUES, VALUE_BYTES = 40, 100_000


@pytest.fixture
def traced_without_collections():
    gc.disable()
    tracemalloc.start()
    yield
    tracemalloc.stop()
    gc.enable()


@pytest.mark.slow
@pytest.mark.usefixtures("traced_without_collections")
@pytest.mark.parametrize("api", ["v2", "v3"])
def test_stopped_member_keeps_neither_its_store_nor_its_log(monkeypatch, api):
    monkeypatch.setattr(host.MemoryService, "_release_data", KvdService._release_data)
    with InMemoryCluster(1) as cluster:
        (member,) = cluster.members
        write = cluster.client().set if api == "v2" else cluster.v3_client().put
        for number in range(VALUES):
            cluster.result_of(write(f"/{number}", f"{number:02}" * (VALUE_BYTES // 2)))
        parts = member._host.parts  # as an application that keeps its stopped service
        before = traced_bytes()
        member.stop()
        assert before - traced_bytes() > 1.8 * VALUES * VALUE_BYTES
        assert parts.v2.size + parts.v3.size < VALUE_BYTES


def traced_bytes():
    """Return the allocated memory, except for the simulated disk."""
    # Compiled code has no frames, so the rest of kvd.testing counts as its allocator.
    disk = tracemalloc.Filter(inclusive=False, filename_pattern="*/testing/files.py")
    snapshot = tracemalloc.take_snapshot().filter_traces([disk])
    return sum(trace.size for trace in snapshot.traces)
