"""Checks that the defaults for a memory limit keep real members within that limit."""

from __future__ import annotations

import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from kvd.config import Config
from kvd.server.options.memory_limit import fit_memory_limit
from kvd.store.mvcc.messages import PutRequest
from tests.polling import until
from tests.servers import Implementation, call_v3, cluster, kill_all, start_all

LIMIT_BYTES = int(os.environ.get("TEST_MEMORY_LIMIT_MIB", "256")) << 20
VALUE = os.urandom(1_000_000)
WRITERS = 16


def revision(member):
    return int(call_v3(member, "maintenance/status")["header"]["revision"])


def peak_bytes(member):
    status = Path(f"/proc/{member.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) << 10


def fill(member):
    """Overwrite one key until the store is full."""

    def write(_):
        for _ in range(LIMIT_BYTES // len(VALUE)):
            try:
                put(request, timeout=120)
            except grpc.RpcError as error:
                if "database space exceeded" in str(error):
                    return
        raise AssertionError("the store never became full")

    request = PutRequest(key=b"key", value=VALUE).SerializeToString()
    with (
        grpc.insecure_channel(member.url.removeprefix("http://")) as channel,
        ThreadPoolExecutor(WRITERS) as pool,
    ):
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        list(pool.map(write, range(WRITERS)))
        write(0)  # Only a write that does not fit by itself raises the alarm.
    until(lambda: call_v3(member, "maintenance/alarm").get("alarms"))


def make_space(member):
    call_v3(member, "kv/compaction", revision=revision(member), physical=True)
    # A snapshot that is being written keeps the compacted history until it is complete.
    until(lambda: int(call_v3(member, "maintenance/status")["dbSize"]) < 3 * len(VALUE))
    for alarm in call_v3(member, "maintenance/alarm").get("alarms", ()):
        call_v3(member, "maintenance/alarm", action="DEACTIVATE", **alarm)


def test_full_store_fits_the_limit_through_a_restart_and_a_snapshot_transfer(tmp_path):
    config, _ = fit_memory_limit(Config(), (), LIMIT_BYTES)
    members = cluster(Implementation.KVD, tmp_path, 3)
    for member in members:
        member.options |= {
            "quota-backend-bytes": config.quota_backend_bytes,
            "client-memory-bytes": config.client_memory_bytes,
            "outbox-bytes-max": config.outbox_bytes_max,
        }
    first, _, lagging = members
    try:
        start_all(members)
        fill(first)
        lagging.stop()
        for _ in range(2):
            make_space(first)
            fill(first)
        make_space(first)
        lagging.start()
        lagging.wait_ready()
        until(lambda: revision(lagging) == revision(first))
        log = (lagging.location.directory / "log").read_text()
        assert "received the snapshot" in log
        peaks = [peak_bytes(member) for member in members]
        print("peak MiB:", [peak >> 20 for peak in peaks])
        assert max(peaks) < LIMIT_BYTES
    finally:
        kill_all(members)
