"""A member whose disk is full can still be stopped and started."""

import errno

import pytest

from kvd.testing import InMemoryCluster


def append_to_full_disk(*_):
    raise OSError(errno.ENOSPC, "no space left on device")


def test_stop_does_not_wait_for_disk_space(monkeypatch):
    with InMemoryCluster(3) as cluster:
        full = cluster.wait_for_leader()
        parts, client = full._host.parts, cluster.v3_client()
        with monkeypatch.context() as patch:
            patch.setattr(parts.storage._disk, "append", append_to_full_disk)
            cluster.result_of(client.put("key", "value"))
            assert parts.node.saved_index < parts.node.applied_index
            full.stop()
            assert parts.storage._closed
        full.start()
        cluster.advance(2)
        assert full._host.parts.v3.revision == parts.v3.revision


@pytest.mark.parametrize("is_stopped", [False, True])
def test_start_waits_for_disk_space_until_it_is_stopped(
    is_stopped, monkeypatch, log_lines
):
    with InMemoryCluster(1) as cluster:
        full, client = cluster.wait_for_leader(), cluster.v3_client()
        cluster.result_of(client.put("key", "value"))
        revision = full._host.parts.v3.revision
        full.kill()
        with monkeypatch.context() as patch:
            patch.setattr(full._host.disk, "append", append_to_full_disk)
            patch.setattr(full._host.disk, "preallocate", lambda *_: False)
            full.start()
            cluster.advance(100)
            assert full.is_running
            assert not full.is_serving
            if is_stopped:
                full.stop(seconds=0.5)
                assert not full._host.disk.locked
        assert sum("waiting for disk space" in line for line in log_lines) == 1
        full.start()
        full.wait_until_serving(seconds=10)
        assert full._host.parts.v3.revision == revision
