"""Checks that the defaults for a memory limit keep real members within that limit."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from kvd.config import Config
from kvd.store.protobuf.messages import PutRequest
from tests.support.polling import until
from tests.support.servers import Implementation, call_v3, cluster, kill_all, start_all

LIMIT_BYTES = int(os.environ.get("TEST_MEMORY_LIMIT_MIB", "256")) << 20
VALUE = os.urandom(1_000_000)
WRITERS = 16


def revision(member):
    return int(call_v3(member, "maintenance/status")["header"]["revision"])


def peak_bytes(member):
    status = Path(f"/proc/{member.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) << 10


def overwrite(member, size):
    """Write ``size`` bytes to one key. Any error fails the test."""
    request = PutRequest(key=b"key", value=VALUE).SerializeToString()
    with (
        grpc.insecure_channel(member.url.removeprefix("http://")) as channel,
        ThreadPoolExecutor(WRITERS) as pool,
    ):
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        list(pool.map(lambda _: put(request, timeout=120), range(size // len(VALUE))))


@pytest.mark.exhaustive
def test_full_store_fits_the_limit_through_a_restart_and_a_snapshot_transfer(tmp_path):
    quota_bytes = Config(memory_limit_bytes=LIMIT_BYTES).storage_quota_bytes
    options = {"memory-limit-bytes": LIMIT_BYTES}
    members = cluster(Implementation.KVD, tmp_path, 3, **options)
    first, _, lagging = members
    try:
        start_all(members)
        overwrite(first, quota_bytes)
        lagging.stop()
        overwrite(first, 2 * quota_bytes)
        lagging.start()
        lagging.wait_ready()
        until(lambda: revision(lagging) == revision(first))
        lagging.wait_for_log("received the snapshot")
        peaks = [peak_bytes(member) for member in members]
        print("peak MiB:", [peak >> 20 for peak in peaks])
        assert max(peaks) < LIMIT_BYTES
    finally:
        kill_all(members)
