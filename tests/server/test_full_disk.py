"""A member whose disk is full can still be stopped."""

import errno

from kvd.testing import InMemoryCluster


def test_stop_does_not_wait_for_disk_space(monkeypatch):
    def append(*_):
        raise OSError(errno.ENOSPC, "no space left on device")

    with InMemoryCluster(3) as cluster:
        full = cluster.wait_for_leader()
        parts, client = full._host.parts, cluster.v3_client()
        with monkeypatch.context() as patch:
            patch.setattr(parts.storage._disk, "append", append)
            cluster.result_of(client.put("key", "value"))
            assert parts.node.saved_index < parts.node.applied_index
            full.stop()
            assert parts.storage._closed
        full.start()
        cluster.advance(2)
        assert full._host.parts.v3.revision == parts.v3.revision
