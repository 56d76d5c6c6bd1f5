"""
The soak test's workload, modeled on a Kubernetes control plane.

Objects of several kinds are written with compare-and-swap transactions, listed in pages
and watched, while leases are kept alive.
"""

import asyncio
import random
import time
from array import array
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import grpc

from bench.soak_checker import (
    GuardedKey,
    Violation,
    WatchChecker,
    check_range_result,
    record_of,
)
from kvd.replica.node.settings import FORWARDED_IDS_MAX
from kvd.store.protobuf import messages as pb
from kvd.testing import ServerFailed
from tests.support.servers import HOST, Implementation, Server

KINDS: Final = ("configmaps", "events", "nodes", "pods")
KEYS_EACH, WATCHERS_EACH, LEASES = 1200, 12, 300
LEASE_SECONDS: Final = 300  # each is renewed every 15 seconds
PAGE: Final = 500
PADDING: Final = b" " * 1000  # appended to each value
# Rates per second.
WRITES, READS, LISTS, RENEWALS, PROGRESS_REQUESTS, COMPACTIONS = 50, 50, 2, 20, 20, 0.25
DELETIONS: Final = 0.15  # share of writes to an existing key that delete it
RECONNECT_PROBABILITY: Final = (
    1 / 800
)  # probability that a watcher switches members after a response
CALL_SECONDS: Final = 5.0
SETTLE_SECONDS: Final = 60.0
# Status codes after which a call may or may not have taken effect.
_UNKNOWN_OUTCOME_CODES: Final = {
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.UNAVAILABLE,
}

type _Operation = Callable[[ResourceKind], Coroutine[Any, Any, object]]


def channel_to(servers: Sequence[Server]) -> grpc.aio.Channel:
    """Create a gRPC channel that balances round-robin over the reachable members."""
    options = {
        "grpc.lb_policy_name": "round_robin",
        "grpc.use_local_subchannel_pool": 1,
        "grpc.max_reconnect_backoff_ms": 500,
        "grpc.max_receive_message_length": -1,
    }
    ends = ",".join(f"{HOST}:{server.port}" for server in servers)
    return grpc.aio.insecure_channel(f"ipv4:{ends}", [*options.items()])


class ResourceKind:
    """
    The objects of one Kubernetes resource kind, with their own client and watchers.

    :ivar idle: the keys that have no read or write in flight.
    :ivar acknowledged: (key, value) by revision, for the writes since the last check.
    """

    def __init__(self, name: str, servers: Sequence[Server]) -> None:
        self.prefix = f"/registry/{name}/".encode()
        self.end = self.prefix[:-1] + b"0"
        self.idle = [self.prefix + b"%05d" % number for number in range(KEYS_EACH)]
        self.keys = {item: GuardedKey(item) for item in self.idle}
        self.acknowledged: dict[int, tuple[bytes, bytes]] = {}
        make = servers[0].implementation.value
        self.watchers = [
            WatchChecker(f"{make}'s watcher {number} of {name}", 1)
            for number in range(WATCHERS_EACH)
        ]
        self.channel = channel_to(servers)


class ControlPlane:
    """
    Generates the workload for one cluster, and checks all responses.

    :param seed: seeds the random choices. The order of responses is not deterministic.
    :ivar disturbed: true during a fault and shortly afterward.
    :ivar seconds: latencies, by call type and by whether a fault was active.
    """

    def __init__(self, servers: Sequence[Server], seed: int) -> None:
        self._random = random.Random(seed)
        self._kinds = [ResourceKind(name, servers) for name in KINDS]
        self._members = [channel_to([server]) for server in servers]
        self._is_kvd = servers[0].implementation is Implementation.KVD
        # etcd 3.4.23 returns UNKNOWN when it times out waiting for a leader or disk.
        self._tolerated_codes = _UNKNOWN_OUTCOME_CODES | (
            set() if self._is_kvd else {grpc.StatusCode.UNKNOWN}
        )
        self.disturbed = False
        self.seconds: dict[tuple[str, bool], array[float]] = defaultdict(
            lambda: array("f")
        )
        self._counts: dict[str, int] = defaultdict(int)
        self._tasks: asyncio.TaskGroup
        self._busy = asyncio.Event()
        self._in_flight: set[asyncio.Task[object]] = set()
        self._newest = self._compacted = 1
        self._needed: dict[object, int] = {}  # revisions that must not be compacted yet
        self.broken = ""  # etcd's first violation
        self._streams: list[Any] = []  # watch streams, some of which may be closed

    def __str__(self) -> str:
        counts = (f"{count} {name}" for name, count in sorted(self._counts.items()))
        return f"{sum(map(len, self.seconds.values()))} responses, {', '.join(counts)}"

    async def _call(self, client: grpc.aio.Channel, path: str, **fields: object) -> Any:
        """Make one unary call. Return None if its outcome is unknown."""
        method = pb.METHODS[f"/etcdserverpb.{path}"]
        request = method.request(**fields).SerializeToString()
        try:
            result = await client.unary_unary(method.path)(
                request, timeout=CALL_SECONDS, wait_for_ready=True
            )
        except grpc.aio.AioRpcError as error:
            # A delayed compaction may have been overtaken by the next one.
            is_passed = path == "KV/Compact" and fields["revision"] != self._compacted
            if is_passed and error.code() is grpc.StatusCode.OUT_OF_RANGE:
                return None
            if error.code() not in self._tolerated_codes:
                raise Violation(f"{path}: {error.code()} {error.details()}") from error
            self._counts[
                f"unknown outcomes{'' if self.disturbed else ' without faults'}"
            ] += 1
            return None
        response: Any = method.response.FromString(result)  # Each one has a header.
        self._newest = max(self._newest, response.header.revision)
        return response

    async def _call_with_retries(
        self, client: grpc.aio.Channel, path: str, **fields: Any
    ) -> Any:
        """
        Retry a call until it gets a response, or raise ``Violation`` at the deadline.
        """
        end = time.monotonic() + SETTLE_SECONDS
        while (response := await self._call(client, path, **fields)) is None:
            if time.monotonic() > end:
                raise Violation(f"{path}: no response in {SETTLE_SECONDS} s")
        return response

    async def _timed_call(
        self, name: str, kind: ResourceKind, path: str, **fields: object
    ) -> Any:
        """Make a call and record its latency."""
        disturbed, begin = self.disturbed, time.perf_counter()
        response = await self._call(kind.channel, path, **fields)
        if response is not None:
            self.seconds[name, disturbed].append(time.perf_counter() - begin)
        return response

    # -- objects ----------------------------------------------------------------------

    async def _write(self, kind: ResourceKind, name: bytes | None = None) -> int:
        """
        Create, update or delete a key, comparing its last known revision.

        :return: the write's revision, or 0 if the outcome is unknown or the compare
            failed.
        """
        name = name or self._take_idle_key(kind)
        key = kind.keys[name]
        guard, value = key.known.mod_revision, b""
        if guard and self._random.random() < DELETIONS:
            what = "delete"
            change = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=name))
        else:
            what = "update" if guard else "create"
            value = b"%.6f %x" % (time.perf_counter(), self._random.getrandbits(60))
            value += PADDING
            put = pb.PutRequest(
                key=name, value=value, lease=1 + int(name[-5:]) % LEASES
            )
            change = pb.RequestOp(request_put=put)
        compare = pb.Compare(target=pb.Compare.MOD, key=name, mod_revision=guard)
        get = pb.RequestOp(request_range=pb.RangeRequest(key=name))
        sent = key.record_sent(value)
        done = await self._timed_call(
            what, kind, "KV/Txn", compare=[compare], success=[change], failure=[get]
        )
        kind.idle.append(name)
        if done is None:
            return 0
        if not done.succeeded:
            key.record_compare_failed(
                sent, record_of(done.responses[0].response_range.kvs)
            )
            return 0
        revision: int = done.header.revision
        key.record_acknowledged(sent, revision)
        kind.acknowledged[revision] = name, value
        return revision

    def _take_idle_key(self, kind: ResourceKind) -> bytes:
        return kind.idle.pop(self._random.randrange(len(kind.idle)))

    async def _read(self, kind: ResourceKind) -> None:
        name = self._take_idle_key(kind)
        found = await self._timed_call("get", kind, "KV/Range", key=name)
        kind.idle.append(name)
        if found is not None:
            kind.keys[name].record_read(record_of(found.kvs))

    async def _list(self, kind: ResourceKind) -> None:
        """Read all keys of a kind in pages, at the revision of the first page."""
        before = {name: key.known for name, key in kind.keys.items()}
        listed: list[pb.KeyValue] = []
        fields = {"key": kind.prefix, "range_end": kind.end, "limit": PAGE}
        token = object()
        self._needed[token] = self._newest
        while page := await self._timed_call("list a page", kind, "KV/Range", **fields):
            listed += page.kvs
            if not page.more:
                check_range_result(before, kind.keys, listed)
                break
            fields["revision"] = fields.get("revision", page.header.revision)
            fields["key"] = listed[-1].key + b"\0"
        del self._needed[token]

    async def _compact(self, kind: ResourceKind) -> None:
        """Compact up to the newest revision that no client still needs."""
        revision = min([self._newest, *self._needed.values()])
        if revision > self._compacted:
            self._compacted = revision
            await self._timed_call("compact", kind, "KV/Compact", revision=revision)

    async def _renew(self, kind: ResourceKind) -> None:
        """Keep the next lease alive."""
        self._counts["renewals"] += 1
        lease = 1 + self._counts["renewals"] % LEASES
        # On the wire, one message in each direction is the same as a unary call.
        kept = await self._timed_call(
            "renew a lease", kind, "Lease/LeaseKeepAlive", ID=lease
        )
        if kept is not None and kept.TTL <= 0:
            raise Violation(f"lease {lease} expired, although it was kept alive")

    # -- watchers ---------------------------------------------------------------------

    async def _watch(self, kind: ResourceKind, watcher: WatchChecker) -> None:
        """Watch all keys of a kind, reconnecting whenever the stream ends."""
        method = pb.METHODS["/etcdserverpb.Watch/Watch"]
        open_stream = kind.channel.stream_stream(
            method.path, method.request.SerializeToString, method.response.FromString
        )
        create = pb.WatchCreateRequest(
            key=kind.prefix, range_end=kind.end, prev_kv=True
        )
        while True:
            stream = open_stream()
            create.start_revision = watcher.next_revision
            try:
                await stream.write(pb.WatchRequest(create_request=create))
                await self._consume_stream(stream, watcher)
            except grpc.aio.AioRpcError as error:
                # grpcio reports this for a progress request on a broken connection.
                is_unsent = error.details() == "Internal error from Core"
                if not is_unsent and error.code() not in self._tolerated_codes:
                    raise Violation(f"{watcher.name} was canceled: {error}") from error
                await asyncio.sleep(0.1)
            stream.cancel()
            self._counts["streams continued"] += 1

    async def _consume_stream(self, stream: Any, watcher: WatchChecker) -> None:
        """
        Check the events of one stream until it ends or the watcher leaves at random.
        """
        is_up_to_date = False
        while self._random.random() >= RECONNECT_PROBABILITY:
            response = await stream.read()
            if response is grpc.aio.EOF:
                return
            if response.created:
                self._streams.append(stream)
            elif response.canceled:
                compacted = response.compact_revision
                expected = watcher.next_revision <= compacted <= self._compacted
                if is_up_to_date or not expected:
                    raise Violation(f"{watcher.name} was canceled: {response}")
                watcher.compacted(compacted)
                self._counts["streams begun behind a compaction"] += 1
                return
            # etcd 3.4.23 may send a progress response ahead of pending events.
            elif response.events or self._is_kvd:
                is_up_to_date = True
                self._needed.pop(watcher, None)
                self._record_events(response.events, watcher)
                if not response.events:
                    watcher.record_progress(response.header.revision)
        self._needed[watcher] = watcher.next_revision - 1

    def _record_events(self, events: Sequence[pb.Event], watcher: WatchChecker) -> None:
        now = time.perf_counter()
        for event in events:
            watcher.record_event(event, compacted=self._compacted)
            if event.type == pb.Event.PUT:
                taken = now - float(event.kv.value.partition(b" ")[0])
                self.seconds["write to event", self.disturbed].append(taken)

    async def _request_progress(self, _kind: ResourceKind) -> None:
        """Send a progress request on a random watch stream."""
        if self._streams:
            # Remove the stream while writing, so that writes do not overlap.
            stream = self._streams.pop(self._random.randrange(len(self._streams)))
            request = pb.WatchRequest(progress_request=pb.WatchProgressRequest())
            with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # closed
                await stream.write(request)
                self._streams.append(stream)

    # -- Orchestration -----------------------------------------------------------------

    async def warm_up(self) -> None:
        """
        Fill the first member's table of forwarded request IDs, without changing a key.

        The table is bounded, but the workload would take over half an hour of
        leadership to fill it. Until then, it grows like a leak. Its dict grows one
        last time when the IDs that have been evicted use up its spare slots.
        """
        await self.transfer_leadership(0)
        follower = self._members[1]
        write = partial(self._call_with_retries, follower, "KV/DeleteRange", key=b"0")
        for _ in range(0, 2 * FORWARDED_IDS_MAX, WRITES):
            await asyncio.gather(*(write() for _ in range(WRITES)))

    async def begin(self, tasks: asyncio.TaskGroup) -> None:
        """Grant the leases, start the watchers, and create the keys."""
        self._tasks = tasks
        for lease in range(1, LEASES + 1):
            member = self._members[lease % len(self._members)]
            await self._call(member, "Lease/LeaseGrant", ID=lease, TTL=LEASE_SECONDS)
        always = {self._renew: RENEWALS, self._request_progress: PROGRESS_REQUESTS}
        for kind in self._kinds:
            for watcher in kind.watchers:
                self._spawn(self._watch(kind, watcher))
        for do, rate in always.items():
            self._spawn(self._pace(rate, do))
        for kind in self._kinds:
            names, kind.idle = kind.idle, []
            for first in range(0, KEYS_EACH, 50):
                created = (
                    self._write(kind, name) for name in names[first : first + 50]
                )
                await asyncio.gather(*created)
            await self._check_watchers(kind)
        self.seconds.clear()
        busy: dict[_Operation, float] = {
            self._write: WRITES,
            self._read: READS,
            self._list: LISTS,
            self._compact: COMPACTIONS,
        }
        for operation, busy_rate in busy.items():
            self._spawn(self._pace(busy_rate, operation, self._busy))

    def _spawn(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[None]:
        task = self._tasks.create_task(self._catch_violations(work))
        task.add_done_callback(lambda _: work.close())  # may never have started
        return task

    async def _catch_violations(self, work: Awaitable[object]) -> None:
        """
        Await work, raising kvd's violations but only recording etcd's in ``broken``.
        """
        try:
            await work
        except (Violation, ServerFailed) as violation:
            if self._is_kvd:
                raise
            self.broken = self.broken or str(violation)

    async def _pace(
        self,
        rate: float,
        do: _Operation,
        wanted: asyncio.Event | None = None,
    ) -> None:
        """
        Start an operation at a mean rate per second, without waiting for it to finish.
        """
        while True:
            await asyncio.sleep(self._random.expovariate(rate))
            if wanted is not None:
                await wanted.wait()
            task = self._spawn(do(self._random.choice(self._kinds)))
            if wanted is not None:
                self._in_flight.add(task)
                task.add_done_callback(self._in_flight.discard)

    async def run(self, during: Awaitable[object]) -> None:
        """Run the load until ``during`` completes, then check the cluster's state."""
        self._busy.set()
        await self._catch_violations(during)
        self._busy.clear()
        await self._catch_violations(self._check_cluster())

    async def _check_cluster(self) -> None:
        await asyncio.gather(*self._in_flight)
        for kind in self._kinds:
            await self._check_watchers(kind)
        revision, hashes = self._newest, set()
        for member in self._members:
            # A linearizable read ensures that the member has applied all writes.
            await self._call_with_retries(member, "KV/Range", key=b"0")
            path = "Maintenance/HashKV"
            hashes.add(
                (await self._call_with_retries(member, path, revision=revision)).hash
            )
        if len(hashes) != 1:
            raise Violation(f"members differ at revision {revision}: hashes {hashes}")

    async def _check_watchers(self, kind: ResourceKind) -> None:
        """
        Write once more, wait until every watcher receives it, then check all watchers.
        """
        end = time.monotonic() + SETTLE_SECONDS
        while not (last := await self._write(kind)):
            if time.monotonic() > end:
                raise Violation(f"no write in {SETTLE_SECONDS} s")
        while late := [
            item.name for item in kind.watchers if item.next_revision <= last
        ]:
            if time.monotonic() > end:
                raise Violation(f"watchers missed revision {last}: {', '.join(late)}")
            await asyncio.sleep(0.05)
        for watcher in kind.watchers:
            watcher.check_complete(kind.acknowledged)
        kind.acknowledged.clear()

    async def count_elections(self, seconds: float) -> None:
        """Wait for some seconds without a fault, and count the new Raft terms."""
        read = partial(self._call_with_retries, self._members[0], "KV/Range", key=b"0")
        before = (await read()).header.raft_term
        await asyncio.sleep(seconds)
        self._counts["unprovoked elections"] += (await read()).header.raft_term - before

    async def transfer_leadership(self, to: int) -> None:
        """
        Transfer leadership to the member at index ``to``, unless it is the leader.
        """
        for item in self._members:
            await self._call_with_retries(
                item, "KV/Range", key=b"0"
            )  # waits for a leader
        found = [
            await self._call_with_retries(item, "Maintenance/Status")
            for item in self._members
        ]
        ids = [item.header.member_id for item in found]
        leader = ids.index(found[to].leader)
        if leader != to:
            path = "Maintenance/MoveLeader"
            await self._call(self._members[leader], path, targetID=ids[to])
