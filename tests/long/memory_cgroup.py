"""
Runs members with default options in real 512 MiB cgroups (``make memory-limit``).

This needs root and takes several minutes, so it is not part of ``make test-all``.
"""

import json
import os
import resource
import socket
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from threading import Event
from urllib.error import HTTPError
from urllib.request import Request

import grpc
import pytest
from h2.connection import H2Connection
from h2.events import ResponseReceived, StreamEnded, StreamReset

from kvd.net.http2 import frames
from kvd.store.protobuf import messages as pb
from tests.fuzzer.clients import header_frames
from tests.support.polling import until
from tests.support.servers import (
    Implementation,
    call_v3,
    cluster,
    kill_all,
    start_all,
    try_v3,
)
from tests.support.urls import open_url

LIMIT_BYTES = 512 << 20
QUOTAS_WRITTEN = 20
VALUE = os.urandom(100_000).hex().encode()
KEYS = 20
V3_WRITERS, V2_WRITERS = 9, 3
TIMEOUT_SECONDS = 120


class Cgroup:
    """A memory cgroup. With cgroup v1, it is a child of this process's own."""

    def __init__(self, name, limit_bytes=LIMIT_BYTES):
        self._limit_bytes = limit_bytes
        mount = Path("/sys/fs/cgroup")
        self._is_v1 = (mount / "memory").is_dir()
        if self._is_v1:
            own = Path("/proc/self/cgroup").read_text().partition(":memory:/")[2]
            mount = mount / "memory" / own.partition("\n")[0]
        self._path = mount / f"kvd-test-{os.getpid()}-{name}"

    def __enter__(self):
        self._path.mkdir()
        limit = "memory.limit_in_bytes" if self._is_v1 else "memory.max"
        (self._path / limit).write_text(str(self._limit_bytes))
        return self

    def __exit__(self, *_):
        self._path.rmdir()

    def confine(self, member):
        """Make a member start in this cgroup."""
        command = member._command
        enter = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', self._path / "cgroup.procs"]
        member._command = lambda file: [*map(str, enter), *command(file)]

    @property
    def oom_kills(self):
        events = self._path / ("memory.oom_control" if self._is_v1 else "memory.events")
        return int(events.read_text().partition("oom_kill ")[2].split()[0])


@pytest.fixture
def member_count():
    return 3


@pytest.fixture
def members(tmp_path, member_count):
    members = cluster(Implementation.KVD, tmp_path, member_count)
    with ExitStack() as stack:
        cgroups = [stack.enter_context(Cgroup(name)) for name in range(member_count)]
        for cgroup, member in zip(cgroups, members, strict=True):
            cgroup.confine(member)
        stack.callback(kill_all, members)
        start_all(members)
        yield members
        assert [cgroup.oom_kills for cgroup in cgroups] == [0] * member_count
        print("\npeak MiB:", [member.peak_resident_bytes() >> 20 for member in members])


def quota_bytes(member):
    return int(call_v3(member, "maintenance/status")["dbSizeQuota"])


def channel_to(member):
    options = [("grpc.max_receive_message_length", -1)]
    return grpc.insecure_channel(member.url.removeprefix("http://"), options)


def call_v2(member, method, path, body=None):
    request = Request(f"{member.url}/v2/keys/{path}", body, method=method)
    with open_url(request, timeout=TIMEOUT_SECONDS) as response:
        return json.load(response)


def write_v3(member, writes):
    with channel_to(member) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        for number in range(writes):
            request = pb.PutRequest(key=b"data/%d" % (number % KEYS), value=VALUE)
            put(request.SerializeToString(), timeout=TIMEOUT_SECONDS)


def write_v2(member, writes):
    for number in range(writes):
        call_v2(member, "PUT", f"data/{number % KEYS}", b"value=" + VALUE)


def take_locks(member, done):
    for taken in count():
        if done.wait(0.05):
            return taken
        lease = call_v3(member, "lease/grant", TTL=60)["ID"]
        lock = call_v3(member, "lock/lock", name="bG9jaw==", lease=lease)
        call_v3(member, "lock/unlock", key=lock["key"])
        call_v3(member, "lease/revoke", ID=lease)
    raise AssertionError


def watch(member, events):
    """Receive the given number of events, starting at the first revision."""
    create = pb.WatchCreateRequest(key=b"data/0", start_revision=1)
    request = pb.WatchRequest(create_request=create).SerializeToString()
    with channel_to(member) as channel:
        stream = channel.stream_stream("/etcdserverpb.Watch/Watch")
        versions = []
        for data in stream(iter([request]), timeout=3600):
            response = pb.WatchResponse.FromString(data)
            assert not response.canceled, response
            versions += [event.kv.version for event in response.events]
            if len(versions) >= events:
                break
    assert versions == list(range(1, events + 1))


def test_clients_overwrite_twenty_times_the_quota_without_an_error(members):
    quota = quota_bytes(members[0])
    assert quota < LIMIT_BYTES // 2
    rounds = (
        QUOTAS_WRITTEN * quota // len(VALUE) // (V3_WRITERS + V2_WRITERS) // KEYS + 1
    )
    done = Event()
    with ThreadPoolExecutor(V3_WRITERS + V2_WRITERS + 2 * len(members)) as pool:
        watches = [pool.submit(watch, one, rounds * V3_WRITERS) for one in members]
        lockers = [pool.submit(take_locks, member, done) for member in members]
        functions = [write_v3] * V3_WRITERS + [write_v2] * V2_WRITERS
        writers = [
            pool.submit(write, members[number % len(members)], rounds * KEYS)
            for number, write in enumerate(functions)
        ]
        try:
            for future in writers + watches:
                future.result()
        except BaseException:
            kill_all(members)  # Otherwise the watches would wait for missing events.
            raise
        finally:
            done.set()
        print(f"\nquota: {quota >> 20} MiB; locks:", sum(f.result() for f in lockers))
    assert not call_v3(members[0], "maintenance/alarm").get("alarms")


@pytest.mark.parametrize("api", ["v2", "v3"])
def test_store_full_of_live_data_resumes_after_a_deletion(members, api):
    def put_v3(key):
        key, value = b64encode(key).decode(), b64encode(VALUE).decode()
        return try_v3(members[0], "kv/put", key=key, value=value).get("message")

    def put_v2(key):
        try:
            call_v2(members[1], "PUT", key.decode(), b"value=" + VALUE)
        except HTTPError as error:
            return json.load(error)["cause"]
        return None

    put = put_v2 if api == "v2" else put_v3
    fitting = quota_bytes(members[0]) // len(VALUE)
    written = next(key for key in range(fitting + 9) if put(b"big/%d" % key))
    assert written > 0.98 * fitting
    errors = {put_v2(b"other"), put_v3(b"other")}
    assert errors == {"etcdserver: mvcc: database space exceeded"}
    assert call_v3(members[2], "maintenance/alarm")["alarms"]
    members[2].stop()
    members[2].start()
    until(lambda: members[2].fetch("/readyz")[0] == 200)
    if api == "v2":
        call_v2(members[2], "DELETE", "big?recursive=true")
    call_v3(members[2], "kv/deleterange", key="YmlnLw==", range_end="YmlnMA==")
    until(lambda: not put_v2(b"other") and not put_v3(b"other"))


def unfinished_upload(filler_bytes):
    """Return the start of an upload. With a filler, further large headers follow."""
    fields = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.KV/Put"}
    fields |= {"content-type": "application/grpc", "x-filler": "x" * filler_bytes}
    part = b"\0" + (700_000).to_bytes(4) + bytes(16_000)
    data = frames.PREFACE + frames.settings({}) + header_frames(1, fields)
    data += 4 * frames.frame(frames.DATA, 0, 1, part)
    if filler_bytes:
        data += header_frames(3, fields) + header_frames(5, fields)[:-1]
    return data


@pytest.mark.parametrize("filler_bytes", [0, 28_000], ids=["ordinary", "hostile"])
def test_connections_are_closed_only_if_their_buffers_do_not_fit(members, filler_bytes):
    member, upload = members[0], unfinished_upload(filler_bytes)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    write_v3(member, 450)
    address = "127.0.0.1", member.port
    with ExitStack() as stack:
        neighbor = HTTPConnection(*address, TIMEOUT_SECONDS, ("127.0.0.2", 0))
        stack.enter_context(closing(neighbor))
        for _ in range(2400):
            client = stack.enter_context(socket.create_connection(address))
            with suppress(ConnectionError):
                client.sendall(upload)
            neighbor.request("PUT", "/v2/keys/a?value=1")
            assert json.load(neighbor.getresponse())["action"] == "set"
        neighbor.request("GET", "/metrics")
        metrics = neighbor.getresponse().read()
    disconnected = float(metrics.partition(b'{event="disconnected"}')[2].split()[0])
    assert bool(disconnected) == bool(filler_bytes)


class SlowV2Writer:
    """
    Overwrites a v2 key over HTTP/2. Each unread response keeps an old value in memory.

    :param read_bytes: how much of each response it reads per second.
    :ivar written_bytes: the total size of the acknowledged writes.
    """

    def __init__(self, connection, read_bytes):
        self._connection = connection
        self._read_bytes = read_bytes
        self._read_at = time.monotonic()
        self._http2 = H2Connection()
        self._http2.initiate_connection()
        self._http2.increment_flow_control_window(2_000_000_000)
        self._unanswered, self._unread = set(), set()
        self.written_bytes = 0

    def put(self, value):
        """Send a request, and wait for the headers of its response."""
        http2, body = self._http2, memoryview(b"value=" + value)
        stream_id = http2.get_next_available_stream_id()
        fields = {":method": "PUT", ":scheme": "http", ":path": "/v2/keys/large"}
        fields[":authority"] = "kvd"
        fields["content-type"] = "application/x-www-form-urlencoded"
        http2.send_headers(stream_id, list(fields.items()))
        self._unanswered.add(stream_id)
        while stream_id in self._unanswered:
            window = http2.local_flow_control_window(stream_id)
            if size := max(min(len(body), window, frames.FRAME_BYTES_MAX), 0):
                http2.send_data(stream_id, bytes(body[:size]), size == len(body))
                body = body[size:]
            else:
                self._exchange(len(value))

    def _exchange(self, value_bytes):
        if self._read_bytes and time.monotonic() > self._read_at + 1:
            self._read_at = time.monotonic()
            for stream_id in self._unread:
                self._http2.increment_flow_control_window(self._read_bytes, stream_id)
        self._connection.sendall(self._http2.data_to_send())
        data = self._connection.recv(1 << 20)
        if not data:
            raise ConnectionResetError
        for event in self._http2.receive_data(data):
            if isinstance(event, ResponseReceived):
                self._unanswered.remove(event.stream_id)
                self._unread.add(event.stream_id)
                if dict(event.headers)[b":status"] == b"200":
                    self.written_bytes += value_bytes
            elif isinstance(event, StreamEnded | StreamReset):
                self._unanswered.discard(event.stream_id)
                self._unread.discard(event.stream_id)


@pytest.mark.parametrize("member_count", [1])  # A single member writes fastest.
@pytest.mark.parametrize("read_bytes", [0, 16_000, 48_000])
def test_unread_responses_with_overwritten_values_do_not_exhaust_memory(
    members, read_bytes
):
    """The ledger sees these values only once a response has stalled."""
    address = "127.0.0.1", members[0].port
    neighbor = HTTPConnection(*address, TIMEOUT_SECONDS, ("127.0.0.2", 0))
    with (
        closing(neighbor),
        socket.create_connection(address, TIMEOUT_SECONDS) as client,
    ):
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        writer = SlowV2Writer(client, read_bytes)
        for _ in range(250):
            writer.put(20 * VALUE)
            neighbor.request("PUT", "/v2/keys/a?value=1")
            assert json.load(neighbor.getresponse())["action"] == "set"
    assert writer.written_bytes > LIMIT_BYTES
    if read_bytes and members[0].peak_resident_bytes() < 0.95 * LIMIT_BYTES:
        pytest.skip("this machine writes too slowly to fill the member's memory")
