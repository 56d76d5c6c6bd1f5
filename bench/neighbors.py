"""
Measure what an ordinary client sees while another client attacks the leader.

Run from the root of the project::

    make bench-neighbors
    .venv/bin/python -m bench neighbors --only watchers --auth on --seconds 3

Each row is a new cluster of three members. The command exits with status 1 if kvd
misses one of the goals in ``Result.missed_goals``. etcd's results are only reported.
"""

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import attrs
import grpc

from bench import attacks
from bench.conditions import (
    iteration_counts,
    longest_iteration,
    observe_machine,
    use_build,
)
from bench.v3_loads import PREFIX, PREFIX_END, V3Client, load_keys
from kvd.config import Config
from kvd.store.protobuf import messages as pb
from tests.support.servers import Implementation, Server, cluster, kill_all, start_all

TIMEOUT_SECONDS = 5.0
REQUEST_SECONDS = 0.01  # between requests, whether or not the last one has completed
LEASE, LEASE_TTL = 1, 5
KEY, LARGE_KEY = b"/app/key", b"/app/large"
LARGE_VALUE = bytes(256 << 10)
LARGE_SECONDS = 0.04  # between large writes
QUOTA_BYTES = (
    32 << 20
)  # Large writes exceed it in five seconds unless compaction works.
ITERATION_SECONDS_MAX = 0.05
_HEADING = (
    f"{'attack':<24} {'auth':<4} {'server':<6} {'p99 ms':>7} {'max ms':>7} "
    f"{'errors':>6} {'elections':>9} {'lost leases':>11} {'iteration ms':>12} "
    f"{'RSS MiB':>7} {'peak':>5}"
)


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

    :ivar latencies: of puts, gets, and from each put to its watch event.
    :ivar errors: the failed requests and missing events, by cause.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._stopping = threading.Event()
        self._put_at: dict[bytes, float] = {}
        self._acknowledged: set[bytes] = set()
        self._seen: set[bytes] = set()
        self.latencies: list[float] = []
        self.errors: Counter[str] = Counter()

    def _ticks(self, seconds: float) -> Iterator[int]:
        start = time.monotonic()
        for number in itertools.count():
            if self._stopping.wait(start + number * seconds - time.monotonic()):
                return
            yield number

    def _record(self, started: float, value: bytes, call: grpc.Future) -> None:
        self.latencies.append(time.monotonic() - started)
        if call.code() is not grpc.StatusCode.OK:
            self.errors[call.details()] += 1
        elif value:
            self._acknowledged.add(value)

    def _put_and_get(self) -> None:
        put, get = self._session.method("KV/Put"), self._session.method("KV/Range")
        calls = []
        for number in self._ticks(REQUEST_SECONDS):
            value, started = b"%d" % number if number % 2 else b"", time.monotonic()
            if value:
                self._put_at[value] = started
                call = put(pb.PutRequest(key=KEY, value=value), TIMEOUT_SECONDS)
            else:
                call = get(pb.RangeRequest(key=KEY), TIMEOUT_SECONDS)
            call.add_done_callback(partial(self._record, started, value))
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
            self.latencies.append(time.monotonic() - self._put_at[event.kv.value])
            self._seen.add(event.kv.value)

    def run(
        self, seconds: float, start_attack: Callable, *, large_writes: bool
    ) -> None:
        """
        Run for some time, and then wait for the outstanding responses and events.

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
        time.sleep(seconds)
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


@attrs.frozen
class Result:
    """
    The measurements of one attack on one cluster.

    :ivar iteration: the upper bound of the histogram bucket that holds the longest
        reactor iteration of any member, in seconds. 0 for etcd.
    :ivar rss_bytes: the leader's resident memory before the attack.
    """

    latencies: list[float]
    errors: Counter[str]
    elections: int
    lost_leases: int
    iteration: float
    rss_bytes: int
    peak_bytes: int

    @property
    def missed_goals(self) -> list[str]:
        budget = Config().client_memory_bytes
        missed = {
            "errors": self.errors.total(),
            "election": self.elections,
            "lost lease": self.lost_leases,
            "long iteration": self.iteration > ITERATION_SECONDS_MAX,
            "memory over budget": self.peak_bytes - self.rss_bytes > budget,
        }
        return [goal for goal, is_missed in missed.items() if is_missed]

    def __str__(self) -> str:
        times = sorted(self.latencies)
        iteration = f"<= {self.iteration * 1000:.3g}" if self.iteration else "-"
        return (
            f"{times[len(times) * 99 // 100] * 1000:>7.0f} {times[-1] * 1000:>7.0f} "
            f"{self.errors.total():>6} {self.elections:>9} {self.lost_leases:>11} "
            f"{iteration:>12} {self.rss_bytes >> 20:>7} {self.peak_bytes >> 20:>5}"
        )


def _metrics(server: Server) -> bytes:
    status, _, body = server.fetch("/metrics")
    if status == 200:
        return body
    raise SystemExit(f"{server.name} does not serve metrics:\n{server.log_tail()}")


def _iterations(servers: list[Server]) -> Counter[float]:
    return sum([iteration_counts(_metrics(server)) for server in servers], Counter())


def _term(server: Server) -> int:
    return int(server.fetch("/v2/keys/")[1].get("X-Raft-Term", 0))


def _is_lease_lost(session: Session) -> bool:
    """A server that cannot tell before the lease would expire has lost it too."""
    try:
        return session.request("Lease/LeaseTimeToLive", ID=LEASE).TTL < 0
    except grpc.RpcError:
        return True


def measure(servers: list[Server], name: str, seconds: float, *, auth: bool) -> Result:
    """Attack the leader of a running cluster, while the ordinary client uses it."""
    attack = attacks.ATTACKS[name]
    leader_name = servers[0].leader_name()
    (leader,) = [server for server in servers if server.name == leader_name]
    load_keys(leader, attacks.KEYS)
    with Session(leader.port) as session:
        if auth:
            enable_authentication(session)
        token = session.log_in("attacker") if auth and attack.has_account else ""
        _iterations(servers)  # The first scrape is slow.
        term, iterations = _term(leader), _iterations(servers)
        rss_bytes = leader.resident_bytes()
        context = multiprocessing.get_context("spawn")  # gRPC does not survive a fork
        is_ready, may_start = context.Event(), context.Event()
        attacker = context.Process(
            target=attacks.run_attack,
            args=(name, leader.port, token, is_ready, may_start),
        )
        attacker.start()
        try:
            is_ready.wait(60)
            session.request("Lease/LeaseGrant", ID=LEASE, TTL=LEASE_TTL)
            client = OrdinaryClient(session)
            client.run(seconds, may_start.set, large_writes=attack.needs_large_writes)
            if attacker.exitcode:
                raise SystemExit(f"the attack {name!r} failed")
        finally:
            attacker.kill()
            attacker.join()
        lost_leases = int(_is_lease_lost(session))
    return Result(
        client.latencies,
        client.errors,
        elections=max(map(_term, servers)) - term,
        lost_leases=lost_leases,
        iteration=longest_iteration(_iterations(servers) - iterations),
        rss_bytes=rss_bytes,
        peak_bytes=leader.peak_resident_bytes(),
    )


def _measure_new_cluster(
    options: argparse.Namespace, name: str, auth: str, make: Implementation
) -> Result:
    has_quota = attacks.ATTACKS[name].needs_large_writes
    quota = {"quota-backend-bytes": QUOTA_BYTES} if has_quota else {}
    with tempfile.TemporaryDirectory(dir=options.data_dir) as directory:
        servers = cluster(make, Path(directory).resolve(), 3, **quota)
        for server in servers:
            server.program = str(options.etcd.resolve() / "etcd")
        start_all(servers)
        try:
            return measure(servers, name, options.seconds, auth=auth == "on")
        finally:
            kill_all(servers)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench neighbors", description=__doc__.strip().partition("\n")[0]
    )
    add = parser.add_argument
    add("--only", default="", help="run the attacks whose names contain this text")
    add("--auth", choices=("off", "on"), help="run only with or without authentication")
    add("--server", choices=("kvd", "etcd"), help="run only this server")
    add("--seconds", type=float, default=8.0, help="the duration of each attack")
    add("--etcd", type=Path, default=Path("build/etcd-3.5"), help="etcd's directory")
    add("--build", default="", help="the directory of a native build of kvd")
    add("--data-dir", type=Path, default=Path("build"), help="preferably on a disk")
    options = parser.parse_args()
    if options.server != "kvd" and not (options.etcd / "etcd").exists():
        parser.error(f"no etcd in {options.etcd}; run 'make tools', or set --etcd")
    if not any(options.only in name for name in attacks.ATTACKS):
        parser.error(f"--only must be part of one of: {', '.join(attacks.ATTACKS)}")
    return options


def main() -> int:
    options = _arguments()
    options.data_dir.mkdir(parents=True, exist_ok=True)
    print(f"kvd      {use_build(options.build)}\n\n{_HEADING}", flush=True)
    describe_machine = observe_machine()
    notes, status = [], 0
    for name, auth, server in itertools.product(
        [name for name in attacks.ATTACKS if options.only in name],
        [options.auth] if options.auth else ["off", "on"],
        [options.server] if options.server else ["kvd", "etcd"],
    ):
        result = _measure_new_cluster(options, name, auth, Implementation(server))
        print(f"{name:<24} {auth:<4} {server:<6} {result}", flush=True)
        row = f"{name}, auth {auth}, {server}"
        notes += [f"{row}: {count} x {text}" for text, count in result.errors.items()]
        if server == "kvd" and result.missed_goals:
            notes.append(f"{row}: FAILED: {', '.join(result.missed_goals)}")
            status = 1
    print("", *notes, f"machine  {describe_machine()}", sep="\n")
    return status
