"""
Overwrites a nearly full store during backups and restarts (``make disk-budget``).

This needs root and SeaweedFS. ``MEMORY_MIB`` (512) sets the scale: it is the size of
the cgroups, and the smallest disk sustains the same quota. Clients write ``QUOTAS``
(20) times the quota.
"""

import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Event, Lock, Thread
from urllib.parse import urlsplit

import pytest

from kvd.config import Config
from kvd.store.mvcc.store import KEY_BYTES
from kvd.store.protobuf import messages as pb
from tests.long.memory_cgroup import Cgroup, call_v2, channel_to, quota_bytes
from tests.long.s3.seaweedfs import BUCKET, KEY_ID, SECRET, run_seaweedfs
from tests.support.polling import until
from tests.support.servers import (
    Implementation,
    call_v3,
    cluster,
    kill_all,
    start_all,
    try_v3,
)

MEMORY_BYTES = int(os.environ.get("MEMORY_MIB", "512")) << 20
QUOTAS = float(os.environ.get("QUOTAS", "20"))
DISK_FACTORS = (1.0, 1.15, 2.0)
# The percentage of the live data that values of each size take.
SHARES = {100: 0.1, 1000: 0.4, 10_000: 3.5, 100_000: 36, 1_000_000: 60}
NOISE = os.urandom(1_000_000).hex().encode()
WRITERS = 9
SLOW_BYTES_PER_SECOND = 512 << 10
TIMEOUT_SECONDS = 1800


class SlowLink(ThreadingTCPServer):
    """A TCP proxy that limits each connection to ``bytes_per_second``; 0 hangs."""

    daemon_threads = True

    def __init__(self, upstream):
        super().__init__(("127.0.0.1", 0), BaseRequestHandler)
        self._upstream = urlsplit(upstream)
        self.bytes_per_second = SLOW_BYTES_PER_SECOND
        self.copied_bytes = 0

    def finish_request(self, request, _address):
        address = self._upstream.hostname, self._upstream.port
        with socket.create_connection(address) as server:
            Thread(target=self._copy, args=(server, request), daemon=True).start()
            self._copy(request, server)

    def _copy(self, source, target):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                while not (rate := self.bytes_per_second):
                    time.sleep(0.1)
                time.sleep(len(data) / rate)
                target.sendall(data)
                self.copied_bytes += len(data)
            target.shutdown(socket.SHUT_WR)


@pytest.fixture
def link(tmp_path_factory, monkeypatch):
    with run_seaweedfs(tmp_path_factory.mktemp("s3")) as url, SlowLink(url) as link:
        port = link.server_address[1]
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{port}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEY_ID)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
        Thread(target=link.serve_forever, daemon=True).start()
        yield link
        link.shutdown()


def mount_disk(stack, member, factor):
    quota = Config(memory_limit_bytes=MEMORY_BYTES).storage_quota_bytes
    size = (128 << 20) + int(6 * quota * factor)
    path = member.location.directory / "data"
    path.mkdir(parents=True)
    subprocess.run(
        ["mount", "-ttmpfs", f"-osize={size},mode=700", "none", path], check=True
    )
    stack.callback(subprocess.run, ["umount", path], check=True)


@pytest.fixture(params=["cgroups", "small_disks"])
def members(request, tmp_path, link):
    members, cgroups = cluster(Implementation.KVD, tmp_path, 3), []
    with ExitStack() as stack:
        for member, factor in zip(members, DISK_FACTORS, strict=True):
            if request.param == "cgroups":
                cgroups.append(stack.enter_context(Cgroup(factor, MEMORY_BYTES)))
                cgroups[-1].confine(member)
            else:
                mount_disk(stack, member, factor)
        stack.callback(kill_all, members)
        start_all(members)
        yield members
        assert not any(cgroup.oom_kills for cgroup in cgroups)


class Writer:
    """Writes its keys through ``member``, without retries. Every fifth is a v2 key."""

    def __init__(self, member, keys):
        self._keys, self._lock, self._channel = keys, Lock(), None
        self.written_bytes = 0
        self.move_to(member)

    def move_to(self, member):
        with self._lock:
            if self._channel:
                self._channel.close()
            self._member, self._channel = member, channel_to(member)

    def write(self, done, *, once=False):
        random = Random(0)
        while True:
            for number, size in random.sample(self._keys, len(self._keys)):
                if done.is_set():
                    return
                start = random.randrange(len(NOISE) - size)
                with self._lock:
                    self._put(number, NOISE[start : start + size])
                self.written_bytes += size
                time.sleep(0.001)  # Let move_to have the lock.
            if once:
                return

    def _put(self, number, value):
        if number % 5:
            request = pb.PutRequest(key=b"%d" % number, value=value)
            put = self._channel.unary_unary("/etcdserverpb.KV/Put")
            put(request.SerializeToString(), timeout=TIMEOUT_SECONDS)
        else:
            call_v2(self._member, "PUT", str(number), b"value=" + value)


def make_writers(members, live_bytes):
    sizes = []
    for size, percent in SHARES.items():
        sizes += [size] * round(live_bytes * percent / 100 / (size + KEY_BYTES))
    keys = list(enumerate(sizes))
    return [Writer(members[at % 3], keys[at::WRITERS]) for at in range(WRITERS)]


def move_leader_to_first(members):
    """Try to make the member with the smallest disk lead; return whether it does."""
    target = call_v3(members[0], "maintenance/status")["header"]["member_id"]
    for member in members[1:]:
        try_v3(member, "maintenance/transfer-leadership", targetID=target)
    return members[0].leader_name() == members[0].options["name"]


def save_two_backups(members, directory, check_writers):
    """Download them from the leader, which is also the member that uploads."""
    name = until(members[0].leader_name)
    (leader,) = [member for member in members if member.options["name"] == name]
    kvctl = [Path(sys.executable).with_name("kvctl"), "--endpoints", leader.url]
    saves = [
        subprocess.Popen([*kvctl, "backup", "save", f"{directory}-{number}"])
        for number in range(2)
    ]
    try:
        while (codes := [save.poll() for save in saves]) != [0, 0]:
            assert not any(codes)
            check_writers()
            time.sleep(0.1)
    finally:
        for save in saves:
            save.kill()
            save.wait()


def restart_each(members, writers, check_writers):
    for at, member in enumerate(members):
        for writer in writers:
            writer.move_to(members[at - 1])
        print("peak MiB:", member.peak_resident_bytes() >> 20)
        member.stop()
        member.start()
        member.wait_ready()
        check_writers()


def test_clients_get_no_error_and_backups_succeed(members, link, tmp_path):
    until(lambda: quota_bytes(members[0]) == quota_bytes(members[1]))
    quota = quota_bytes(members[1])
    writers, done = make_writers(members, quota * 3 // 4), Event()
    with ThreadPoolExecutor(WRITERS) as pool, ExitStack() as stack:
        stack.callback(done.set)
        list(pool.map(lambda writer: writer.write(done, once=True), writers))
        # Enable the backup only now, so that its first base is a full store.
        for member in members:
            member.stop()
            member.options["backup-url"] = f"s3://{BUCKET}/archive"
        start_all(members)
        until(lambda: move_leader_to_first(members))
        link.copied_bytes = 0
        until(lambda: link.copied_bytes > SLOW_BYTES_PER_SECOND)
        running = [pool.submit(writer.write, done) for writer in writers]

        def check_writers():
            assert not [future.result() for future in running if future.done()]

        def write_until(share):
            target = quota * (0.75 + QUOTAS * share)
            while sum(writer.written_bytes for writer in writers) < target:
                check_writers()
                time.sleep(0.1)

        for share in (0.1, 0.4):
            write_until(share)
            save_two_backups(members, tmp_path / f"backup-{share}", check_writers)
            write_until(share + 0.2)
            link.bytes_per_second = 0
        restart_each(members, writers, check_writers)
        write_until(1.0)
    assert not any(future.result() for future in running)
    print("quotas written:", sum(it.written_bytes for it in writers) / quota)
    link.bytes_per_second = 1 << 30
    until(lambda: any("started backup timeline" in it.log() for it in members))
