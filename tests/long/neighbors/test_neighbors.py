"""
Checks that an ordinary client is served while another client attacks the leader.

Each attack gets a new cluster of three members. Run it with ``make neighbors``.
"""

import itertools
import multiprocessing
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import grpc
import pytest

from bench.conditions import iteration_counts, longest_iteration
from bench.v3_loads import PREFIX, PREFIX_END, V3Client, load_keys
from kvd.config import Config
from kvd.store.protobuf import messages as pb
from tests.long.neighbors import attacks
from tests.support.servers import Implementation, Server, cluster, kill_all, start_all

ATTACK_SECONDS = 8.0
TIMEOUT_SECONDS = 5.0
REQUEST_SECONDS = 0.01  # between requests, whether or not the last one has completed
LEASE, LEASE_TTL = 1, 5
KEY, LARGE_KEY = b"/app/key", b"/app/large"
LARGE_VALUE = bytes(256 << 10)
LARGE_SECONDS = 0.04  # between large writes
# Large writes exceed the quota in five seconds unless compaction works.
QUOTA_BYTES = 32 << 20
ITERATION_CPU_SECONDS_MAX = 0.05


class Session(V3Client):
    """A connection that sends its token with each call, and decodes responses."""

    token = ""

    def method(self, path: str) -> Callable:
        metadata = [("token", self.token)] if self.token else []
        call = self.call(path)
        return partial(getattr(call, "future", call), metadata=metadata)

    def request(self, path: str, **fields: object) -> pb.Message:
        method = pb.METHODS[f"/etcdserverpb.{path}"]
        future = self.method(path)(method.request(**fields), timeout=TIMEOUT_SECONDS)
        return method.response.FromString(future.result())

    def log_in(self, user: str) -> str:
        return self.request("Auth/Authenticate", name=user, password=user).token


def enable_authentication(session: Session) -> None:
    """Create the users ``root``, which is the ordinary client, and ``attacker``."""
    for name in ("root", "attacker"):
        session.request("Auth/UserAdd", name=name, password=name)
        session.request("Auth/RoleAdd", name=name)
        session.request("Auth/UserGrantRole", user=name, role=name)
    for permission in (
        {"permType": "READ", "key": PREFIX, "range_end": PREFIX_END},
        {"permType": "READWRITE", "key": attacks.SCRATCH},
    ):
        session.request("Auth/RoleGrantPermission", name="attacker", perm=permission)
    session.request("Auth/AuthEnable")
    session.token = session.log_in("root")


class OrdinaryClient:
    """
    Puts and gets a key at a fixed rate, watches it, and keeps a lease alive.

    :ivar errors: the failed requests and missing events, by cause.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._stopping = threading.Event()
        self._acknowledged: set[bytes] = set()
        self._seen: set[bytes] = set()
        self.errors: Counter[str] = Counter()

    def _ticks(self, seconds: float) -> Iterator[int]:
        start = time.monotonic()
        for number in itertools.count():
            if self._stopping.wait(start + number * seconds - time.monotonic()):
                return
            yield number

    def _record(self, value: bytes, call: grpc.Future) -> None:
        if call.code() is not grpc.StatusCode.OK:
            self.errors[call.details()] += 1
        elif value:
            self._acknowledged.add(value)

    def _put_and_get(self) -> None:
        put, get = self._session.method("KV/Put"), self._session.method("KV/Range")
        calls = []
        for number in self._ticks(REQUEST_SECONDS):
            value = b"%d" % number if number % 2 else b""
            if value:
                call = put(pb.PutRequest(key=KEY, value=value), TIMEOUT_SECONDS)
            else:
                call = get(pb.RangeRequest(key=KEY), TIMEOUT_SECONDS)
            call.add_done_callback(partial(self._record, value))
            calls.append(call)
        for call in calls:
            call.exception()

    def _write_and_compact(self) -> None:
        request = self._session.request
        for number in self._ticks(LARGE_SECONDS):
            try:
                response = request("KV/Put", key=LARGE_KEY, value=LARGE_VALUE)
                if number % 10 == 9:  # Leave the watcher some history.
                    request("KV/Compact", revision=response.header.revision - 20)
            except grpc.RpcError as error:
                self.errors[error.details()] += 1

    def _read_stream(self, call: Iterator[bytes], handle: Callable) -> None:
        try:
            for response in call:
                handle(response)
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.CANCELLED:
                self.errors[error.details()] += 1

    def _on_events(self, response: bytes) -> None:
        for event in pb.WatchResponse.FromString(response).events:
            self._seen.add(event.kv.value)

    def run(self, start_attack: Callable, *, large_writes: bool) -> None:
        """
        Run during the attack, and then wait for the outstanding responses and events.

        :param start_attack: called once the watch exists.
        """
        session, has_ended = self._session, threading.Event()

        def renewals() -> Iterator[pb.Message]:
            while not has_ended.is_set():
                yield pb.LeaseKeepAliveRequest(ID=LEASE)
                has_ended.wait(LEASE_TTL / 3)  # as etcd's client does

        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=KEY))
        watch = session.method("Watch/Watch")(iter([create]))
        next(watch)
        keep_alive = session.method("Lease/LeaseKeepAlive")(renewals())
        readers = [
            threading.Thread(target=self._read_stream, args=(watch, self._on_events)),
            threading.Thread(target=self._read_stream, args=(keep_alive, len)),
        ]
        loads = [self._put_and_get] + [self._write_and_compact] * large_writes
        writers = [threading.Thread(target=load) for load in loads]
        for thread in readers + writers:
            thread.start()
        start_attack()
        time.sleep(ATTACK_SECONDS)
        self._stopping.set()
        for thread in writers:
            thread.join()
        until = time.monotonic() + TIMEOUT_SECONDS
        while not self._acknowledged <= self._seen and time.monotonic() < until:
            time.sleep(0.01)
        has_ended.set()
        watch.cancel()
        keep_alive.cancel()
        for thread in readers:
            thread.join()
        self.errors += Counter({"missing event": len(self._acknowledged - self._seen)})


def _iterations(members: list[Server]) -> Counter[float]:
    pages = [member.fetch("/metrics")[2] for member in members]
    return sum(map(iteration_counts, pages), Counter())


def _terms(members: list[Server]) -> set[bytes]:
    pages = [member.fetch("/metrics")[2] for member in members]
    return {re.search(rb"\nkvd_raft_term (\S+)", page)[1] for page in pages}


@contextmanager
def _attacker(name: str, port: int, token: str) -> Iterator[Callable[[], None]]:
    """Start the attacker's process, and yield a function that starts its attack."""
    context = multiprocessing.get_context("spawn")  # gRPC does not survive a fork
    is_ready, may_start = context.Event(), context.Event()
    process = context.Process(
        target=attacks.run_attack, args=(name, port, token, is_ready, may_start)
    )
    process.start()
    try:
        assert is_ready.wait(60)
        yield may_start.set
        assert process.is_alive(), "the attack has failed"
    finally:
        process.kill()
        process.join()


@pytest.fixture
def members(name, tmp_path):
    has_quota = attacks.ATTACKS[name].needs_large_writes
    quota = {"quota-backend-bytes": QUOTA_BYTES} if has_quota else {}
    members = cluster(Implementation.KVD, tmp_path, 3, **quota)
    try:
        start_all(members)
        leader = members[0].leader_name()
        yield sorted(members, key=lambda member: member.name != leader)
    finally:
        kill_all(members)


@pytest.mark.parametrize("auth", [False, True], ids=["open", "auth"])
@pytest.mark.parametrize("name", attacks.ATTACKS)
def test_attack_does_not_harm_an_ordinary_client(members, name, auth):
    attack, leader = attacks.ATTACKS[name], members[0]
    load_keys(leader, attacks.KEYS)
    with Session(leader.port) as session:
        if auth:
            enable_authentication(session)
        token = session.log_in("attacker") if auth and attack.has_account else ""
        _iterations(members)  # The first scrape is slow.
        terms, iterations = _terms(members), _iterations(members)
        resident_bytes = leader.resident_bytes()
        client = OrdinaryClient(session)
        with _attacker(name, leader.port, token) as start_attack:
            session.request("Lease/LeaseGrant", ID=LEASE, TTL=LEASE_TTL)
            client.run(start_attack, large_writes=attack.needs_large_writes)
        assert dict(client.errors) == {}
        assert session.request("Lease/LeaseTimeToLive", ID=LEASE).TTL >= 0
    assert _terms(members) == terms
    longest = longest_iteration(_iterations(members) - iterations)
    assert 0 < longest <= ITERATION_CPU_SECONDS_MAX
    assert leader.peak_resident_bytes() - resident_bytes <= Config().client_memory_bytes
