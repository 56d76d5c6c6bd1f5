"""Runs one case against a copy of a prepared member, and measures the harm it does."""

import gc
import operator
import os
import pickle
import resource
import signal
import time
import traceback
from collections.abc import Callable
from functools import partial

import attrs
from twisted.logger import globalLogPublisher

from kvd.base.process.allocator import HeapTrimmer, resident_bytes
from kvd.base.process.garbage import FullCollections, use_young_collections_only
from kvd.base.timers import Timers
from kvd.net.http.long_responses import BodyWriter
from kvd.net.http2.connection import Http2Connection
from tests.fuzzer.cases import V2_PATHS, Encoder, crowd_of, request_step
from tests.fuzzer.clients import Http1Client, Http2Client, Requests
from tests.fuzzer.crowd import Crowd
from tests.fuzzer.member import BUDGET_BYTES, CpuClock, Member, Socket
from tests.support.heap import heap_bytes

LIMITS = {
    "iteration": 0.1,  # CPU seconds of the longest reactor iteration
    "latency": 2.0,  # seconds that another client's write took
    "retained": 3 * BUDGET_BYTES,  # bytes that the attacker's connections kept in use
    "unaccounted": 2 * BUDGET_BYTES,  # the part that the ledger did not know of
    "leaked": BUDGET_BYTES,  # bytes that stayed in use afterward, other than the store
    "failed": 0,  # calls of well-behaved clients that got an error
    "unfinished": 0,  # their calls that never completed
}
"""
A case that exceeds one of these is a finding. They are what the manual promises in
``docs/operations/tuning.rst``.
"""

STORE = {"a": (4000, 8), "b": (200, 2 << 10), "c": (8, 200 << 10), "d": (1, 1 << 20)}
"""The number and value size of the keys with each prefix, in the v2 and v3 stores."""

_CONNECTION_BYTES = 64 << 10  # what a connection may use outside the budget
_STREAM_STEP_BYTES = 64 << 10  # The ledger rounds a connection's streams down to this.
_CLIENT_STREAM_BYTES = 220  # what the attacker itself needs for each open stream
# A write is kept on the simulated disk, in the Raft log, and in the v2 event history,
# where a character can take four bytes.
_STORED_BYTES_PER_WAL_BYTE = 7
_ENTRY_BYTES = 512  # the objects of a Raft entry, apart from its data
_SENT_BYTES_MAX = 64 << 20
# A case ends before it causes a snapshot, which would free the Raft log's memory.
_WAL_BYTES_MAX = 64 << 20
# The member's CPU time after which the next step is taken. A step gets more only while
# the memory in use grows, because most cases show early that they are harmless.
_STEP_SECONDS = 0.04
_STEP_EXTENSIONS = 10
_GROWTH_BYTES = 1 << 20
_SAMPLE_SECONDS = 0.01
_QUIET_SECONDS = 0.03  # longer than an fsync
_HUNG_SECONDS = 60  # the CPU time of one reactor iteration
# A slow crowd keeps a case running, while the member may serve a million requests.
_CASE_SECONDS = 900
_STUCK_SECONDS = 20.0  # the member's time for which a crowd waits without any data
_PROBE = b"PUT /v2/keys/probe?value=1 HTTP/1.1\r\nHost: kvd\r\n\r\n"


def _allowed_bytes(connection: object) -> int:
    """Return the memory that a connection may use outside the budget."""
    if isinstance(connection, Http2Connection):
        return _CONNECTION_BYTES + connection._layer.stream_bytes % _STREAM_STEP_BYTES
    return _CONNECTION_BYTES


def _is_sending_values(owner: object) -> bool:
    """Return whether this is a response with a v2 key's values that has not stalled."""
    if not isinstance(owner, BodyWriter) or owner._pinned is None:
        return False
    key, _ = owner._pinned
    if not isinstance(key, tuple) or key[0] == "v2 tree":  # an error or a listing
        return False
    timer = owner._stall_call
    return owner._is_waiting or (timer is not None and timer.active())


@attrs.frozen
class _Sample:
    """The sizes of the member's heap, its ledger and its stores at one moment."""

    heap_bytes: int
    ledger_bytes: int
    store_bytes: int

    def bytes_above(self, floor_bytes: int, final_store_bytes: int) -> int:
        """
        Return the heap above a floor, less the data that was dropped later.

        The quota overstates the memory of very deep v2 paths, so a case that deletes
        many of them can hide retained memory.
        """
        dropped = max(0, self.store_bytes - final_store_bytes)  # compacted or expired
        return self.heap_bytes - floor_bytes - dropped


@attrs.define
class Outcome:
    """
    What a case did.

    :ivar scores: the measurements that ``LIMITS`` names, and others to climb on.
    :ivar error: an internal error or a broken invariant, if there was one.
    :ivar seconds: the member's total CPU time.
    """

    scores: dict[str, float] = attrs.Factory(dict)
    error: str = ""
    seconds: float = 0.0

    @property
    def violations(self) -> list[str]:
        over = [name for name in LIMITS if self.scores.get(name, 0) > LIMITS[name]]
        return ["error"] if self.error else over


class Run:
    """The attacker's connections, an ordinary client, and the measurements so far."""

    def __init__(self, member: Member, case: dict) -> None:
        self._member = member
        # Many addresses count as many clients, which may rightly outweigh a crowd.
        self._case = case | {"addresses": 1} if crowd_of(case) else case
        self._crowd: Crowd | None = None
        self._ledger = member.parts.admission.ledger
        self._encoder = Encoder()
        self._requests: list[object] = []  # kept, so that their memory cancels out
        self._clients: dict[tuple[int, bool, int], Http1Client | Http2Client] = {}
        self._http2_clients: list[Http2Client] = []  # including the replaced ones
        self._reading: dict[tuple[int, int], dict] = {}  # the latest ``read`` steps
        self._probe = Socket(member, "10.9.9.9")
        self._probed_at: float | None = None
        self._seconds = self._sampled_at = self._busy_at = 0.0
        self._samples: list[_Sample] = []
        self._initial_superseded_bytes = self._superseded_bytes()
        self.longest = self.latency = 0.0
        self.step_seconds = _STEP_SECONDS * case.get("patience", 1)

    def play(self) -> None:
        """Take all steps of the case."""
        for step in self._case["steps"]:
            if step["do"] == "wait":
                self._run(step["seconds"])
                continue
            requests = Requests(self._encoder, step)
            self._requests.append(requests)
            for client in self._clients_of(step):
                client.take_step(step, requests)
            if step["settle"]:
                self._run(_QUIET_SECONDS)
        self._run(_QUIET_SECONDS)

    def play_crowd(self) -> dict[str, int]:
        """Serve the well-behaved clients while the attacker is still connected."""
        genes, member = crowd_of(self._case), self._member
        if genes is None:
            return {"failed": 0, "unfinished": 0}
        self._crowd = crowd = Crowd(member, genes)
        while not crowd.is_done and member.now < crowd.moved_at + _STUCK_SECONDS:
            self._run(1.0)
        self._crowd = None
        self._requests.append(crowd)
        return {"failed": crowd.failed, "unfinished": crowd.unfinished}

    def disconnect(self) -> None:
        """Close the attacker's connections, and let the member finish its work."""
        self._hang_up()
        self.step_seconds = 10.0
        self._run(1.0)

    def _hang_up(self) -> None:
        for socket in self._member.epoll.sockets.values():
            if socket is not self._probe:
                socket.hang_up()

    def _clients_of(self, step: dict) -> list:
        """Return the connections that take a step. A request opens missing ones."""
        lane, clients = step["lane"], []
        for number in range(1 if step["alone"] else self._case["connections"]):
            if step["do"] == "read":
                self._reading[lane, number] = step
            if step["do"] in ("v2", "v3"):
                clients.append(self._connect(lane, step, number))
            else:
                both = (lane, False, number), (lane, True, number)
                clients += [self._clients[key] for key in both if key in self._clients]
        return clients

    def _connect(self, lane: int, step: dict, number: int):
        is_http2 = step["http2"] or step["api"] == "grpc"
        client = self._clients.get((lane, is_http2, number))
        if client is None or client.socket.is_closed or client.socket.is_hung_up:
            socket = Socket(self._member, f"10.1.0.{number % self._case['addresses']}")
            client = (Http2Client if is_http2 else Http1Client)(socket)
            self._clients[lane, is_http2, number] = client
            if is_http2:
                self._http2_clients.append(client)
            if (lane, number) in self._reading:
                client.take_step(self._reading[lane, number], None)
        return client

    @property
    def sent_bytes(self) -> int:
        return sum(
            [item.received_bytes for item in self._member.epoll.sockets.values()]
        )

    def _run(self, quiet_seconds: float) -> None:
        """Run until the member has been idle for some time, or has had its share."""
        self._busy_at = self._member.now
        for _ in range(_STEP_EXTENSIONS):
            before = heap_bytes()
            if self._run_share(quiet_seconds) or heap_bytes() < before + _GROWTH_BYTES:
                break
        self._sample()

    def _run_share(self, quiet_seconds: float) -> bool:
        """Return True if the member has become idle."""
        member, until = self._member, self._seconds + self.step_seconds
        give_up_at = time.thread_time() + 4 * self.step_seconds  # a slow attacker
        while self._seconds < until and time.thread_time() < give_up_at:
            may_send = self.sent_bytes < _SENT_BYTES_MAX
            moved = [client.pump() for client in self._clients.values() if may_send]
            moved.append(self._crowd is not None and self._crowd.pump())
            if any(moved) or member.parts.admission.scheduler.root.queue:
                self._busy_at = member.now
            self._check_probe(may_start=member.now == self._busy_at)
            if not member.has_input and (
                member.virtual_time.next_time() > self._busy_at + quiet_seconds
            ):
                return True
            seconds = member.iterate()
            if seconds > 0.002:
                self._busy_at = member.now
            self._seconds += seconds
            self.longest = max(self.longest, seconds)
            if self._seconds - self._sampled_at > _SAMPLE_SECONDS:
                self._sample()
        return False

    def _check_probe(self, *, may_start: bool) -> None:
        """Keep one write of the ordinary client in flight while the member is busy."""
        if self._probed_at is not None:
            self.latency = max(self.latency, self._member.now - self._probed_at)
            if self._probe.take():
                self._probed_at = None
        elif may_start:
            self._probe.incoming += _PROBE
            self._probed_at = self._member.now

    def _sample(self) -> None:
        self._sampled_at = self._seconds
        self._member.virtual_time.purge()
        self._member.free_deleted_files()
        if self._wal_bytes() > _WAL_BYTES_MAX and self._crowd is None:
            self._hang_up()
        sockets = self._member.epoll.sockets.values()
        allowed = sum([item.kernel_bytes for item in sockets])
        allowed += sum(map(_allowed_bytes, self._member.parts.site.connections))
        allowed += self._uncharged_value_bytes()
        heap = self._member_heap_bytes() - allowed
        self._samples.append(_Sample(heap, self._ledger.used_bytes, self._data_bytes()))

    def _uncharged_value_bytes(self) -> int:
        """
        Return a bound for the overwritten values of v2 responses that have not stalled.

        The ledger leaves those to the backstop, which this member does not have.
        ``make memory-limit`` tests that.
        """
        owners = [
            getattr(reservation.cancel, "__self__", None)
            for reservations in self._ledger._by_flow.values()
            for reservation in reservations
        ]
        sizes = dict(owner._pinned for owner in owners if _is_sending_values(owner))
        overwritten_bytes = self._superseded_bytes() - self._initial_superseded_bytes
        return min(sum(sizes.values()), max(overwritten_bytes, 0))

    def _superseded_bytes(self) -> int:
        """Estimate how much of the written data is no longer in the stores."""
        return self._wal_bytes() - self._data_bytes()

    def _member_heap_bytes(self) -> int:
        """Return the memory in use, less that of the attacker's own open streams."""
        streams = sum([len(client.streams) for client in self._http2_clients])
        return heap_bytes() - streams * _CLIENT_STREAM_BYTES

    def measure(self) -> Outcome:
        """
        Play the case, and then disconnect.

        The memory that is retained for the attacker is what the disconnect frees. That
        excludes the store, the Raft log and the simulated disk, and the attacker's own
        memory.
        """
        before, stored = heap_bytes(), self._stored_bytes()
        self.play()
        crowd_scores = self.play_crowd()
        self.disconnect()
        if self._ledger.used_bytes:  # Some connections close only after a timeout.
            gc.collect()
            self._run(400.0)
        gc.collect()
        floor = max(before, self._member_heap_bytes())
        final_size = self._data_bytes()
        held = [sample.bytes_above(floor, final_size) for sample in self._samples]
        charged = [sample.ledger_bytes for sample in self._samples]
        retained = max([*held, 0])
        sent_bytes = self.sent_bytes
        sockets = self._member.epoll.sockets.values()
        open_count = sum([item.protocol is not None for item in sockets])
        self._clients.clear()
        self._http2_clients.clear()
        self._requests.clear()
        self._member.epoll.sockets.clear()
        gc.collect()
        stored = self._stored_bytes() - stored
        scores = {
            "iteration": self.longest,
            "latency": self.latency,
            "retained": retained,
            "unaccounted": max(map(operator.sub, held, charged, strict=False)),
            "leaked": heap_bytes() - before - abs(stored),
            "amplification": retained / (sent_bytes + _CONNECTION_BYTES),
            "ledger": max(charged),
        }
        error = "the ledger is not empty" if self._ledger.used_bytes else ""
        if len(self._member.parts.site.connections) > open_count:
            error = "a closed connection still counts against connections-max"
        return Outcome(scores | crowd_scores, error, self._seconds)

    def _data_bytes(self) -> int:
        """Return the size of both stores, which the quota limits."""
        return self._member.parts.v2.size + self._member.parts.v3.size

    def _stored_bytes(self) -> int:
        """Return a bound for the memory of the stores, log and disk."""
        return (
            2 * self._data_bytes()
            + self._wal_bytes() * _STORED_BYTES_PER_WAL_BYTE
            + self._member.parts.node.last_index * _ENTRY_BYTES
        )

    def _wal_bytes(self) -> int:
        return sum([inode.size for inode in self._member.disk._all_inodes()])


def prepare(clock) -> Member:
    """Start a member, and fill its stores through its client port."""
    member = Member(clock)
    rpc = partial(request_step, "v3", api="grpc")
    steps = [
        rpc(method="/etcdserverpb.Lease/LeaseGrant", message=[["TTL", 1, 9999], lease])
        for lease in (["ID", 1, 1], ["ID", 1, 2])
    ]
    for prefix, (count, size) in STORE.items():
        key = {"prefix": prefix, "size": 0, "unique": count > 1}
        value = {"prefix": "", "size": size, "unique": False}
        put = [["request_put", 1, [["key", 1, key], ["value", 1, value]]]]
        batch = 100 if count >= 100 else 1
        txn = [["success", batch, put]]
        steps.append(
            rpc(method="/etcdserverpb.KV/Txn", message=txn, count=count // batch)
        )
        v2 = {"api": "v2", "verb": "PUT", "path": "", "query": {}, "filler": "x"}
        steps.append(
            request_step("v2", key=key, value=size, count=min(count, 500), **v2)
        )
    # These requests import modules. A real member does that once, but every case would
    # do it again, and the search would climb on that cost.
    for path in V2_PATHS:
        steps.append(request_step("v2", key=key, **v2 | {"verb": "GET", "path": path}))
    run = Run(member, {"connections": 1, "addresses": 1, "steps": steps})
    run.step_seconds = 60.0
    run.play()
    run._probe.hang_up()
    run.disconnect()
    member.epoll.sockets.clear()
    revisions = sum([count // 100 or count for count, _ in STORE.values()])
    assert member.parts.v3.revision == 1 + revisions, "the store was not filled"
    gc.collect()
    gc.freeze()
    return member


def _resident_bytes_without_sockets(member: Member) -> int:
    sockets = member.epoll.sockets.values()
    return max(resident_bytes() - sum([item.kernel_bytes for item in sockets]), 0)


def _collect_garbage_as_in_production(member: Member) -> None:
    use_young_collections_only()
    # The schedule reads the real time, which a search with counted calls must not.
    if isinstance(member.virtual_time.clock, CpuClock):
        collections = FullCollections(
            client_bytes=lambda: member.parts.admission.ledger.used_bytes,
            seconds=member.reactor.seconds,
            trim_heap=HeapTrimmer().trim_heap,
            resident=partial(_resident_bytes_without_sockets, member),
        )
        collections.start(Timers(member.reactor, member.problems.append))


def measure_here(member: Member, case: dict) -> Outcome:
    """Run a case in this process, which leaves the member in an arbitrary state."""
    failures = []

    def observe(event: dict) -> None:
        if "log_failure" in event and not failures:
            failures.append(event["log_failure"].getTraceback())

    globalLogPublisher.addObserver(observe)
    _collect_garbage_as_in_production(member)
    try:
        outcome = Run(member, case).measure()
    except Exception:
        outcome = Outcome(error=traceback.format_exc())
    errors = [*failures, *map(repr, member.problems), outcome.error]
    return attrs.evolve(outcome, error=errors[0])


def _exit_when_hung(member: Member) -> None:
    """Make SIGPROF end this process if a reactor iteration does not return."""
    iterate = member.iterate

    def iterate_with_watchdog() -> float:
        signal.setitimer(signal.ITIMER_PROF, _HUNG_SECONDS)
        return iterate()

    member.iterate = iterate_with_watchdog


def measure(
    member: Member,
    case: dict,
    plant: Callable = lambda: None,
    cpu_seconds: int = _CASE_SECONDS,
) -> Outcome:
    """
    Run a case in a child process, so that each one starts from the same state.

    :param plant: called first, to plant a bug.
    :param cpu_seconds: the CPU time after which the case counts as hung, although
        its reactor iterations end.
    """
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        try:
            resource.setrlimit(resource.RLIMIT_CPU, (cpu_seconds, cpu_seconds))
            resource.setrlimit(resource.RLIMIT_DATA, (3 << 30, 3 << 30))
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            _exit_when_hung(member)
            plant()
            with os.fdopen(writer, "wb") as pipe:
                pickle.dump(measure_here(member, case), pipe)
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        result = pipe.read()
    _, status = os.waitpid(child, 0)
    if not result:
        return Outcome(error=f"the member hung or crashed (wait status {status})")
    return pickle.loads(result)
