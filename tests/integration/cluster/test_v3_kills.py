"""
Kills successive leaders while v3 clients write, watch and lock.

No acknowledged write may be lost, no event may be duplicated, and a lock must have one
holder.
"""

import contextlib
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import grpc
import pytest

from kvd.store.protobuf import messages as pb
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST

pytestmark = pytest.mark.slow

SEED = 14
WRITERS = 3
CALL_SECONDS = 3.0
LAST = b"last"
EVERYTHING = {"key": b"\0", "range_end": b"\0"}
WATCH = "/etcdserverpb.Watch/Watch"
# Status codes after which a call's outcome is unknown.
UNKNOWN = {
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.UNAVAILABLE,
}


class Client:
    """A gRPC client that sends calls to the reachable members in round-robin order."""

    def __init__(self, servers) -> None:
        ends = ",".join(f"{HOST}:{server.port}" for server in servers)
        policy = [
            ("grpc.lb_policy_name", "round_robin"),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.max_reconnect_backoff_ms", 500),
        ]
        self._channel = grpc.insecure_channel(f"ipv4:{ends}", options=policy)

    def __enter__(self):
        return self

    def __exit__(self, *_: object) -> None:
        self._channel.close()

    def call(self, path, **fields):
        """
        Call a unary method, and return its response, or None if the outcome is unknown.
        """
        method = pb.METHODS[path]
        send_request = self._channel.unary_unary(
            path,
            request_serializer=lambda request: request.SerializeToString(),
            response_deserializer=method.response.FromString,
        )
        try:
            return send_request(method.request(**fields), timeout=CALL_SECONDS)
        except grpc.RpcError as error:
            if error.code() in UNKNOWN:
                return None
            raise

    def insist(self, path, **fields):
        """Retry a call until it gets a response."""
        while (response := self.call(path, **fields)) is None:
            time.sleep(0.05)
        return response

    def revoke(self, lease_id):
        """
        Revoke a lease, ignoring the error if an earlier attempt already succeeded.
        """
        with contextlib.suppress(grpc.RpcError):
            self.insist("/etcdserverpb.Lease/LeaseRevoke", ID=lease_id)

    def watch(self, revision):
        """
        Yield the events of each watch response, until the member becomes unavailable.
        """
        create = pb.WatchCreateRequest(start_revision=revision, **EVERYTHING)
        responses = self._channel.stream_stream(
            WATCH,
            request_serializer=lambda request: request.SerializeToString(),
            response_deserializer=pb.WatchResponse.FromString,
        )(iter([pb.WatchRequest(create_request=create)]), timeout=CALL_SECONDS)
        try:
            for response in responses:
                assert not response.canceled, response
                yield response.events
        except grpc.RpcError as error:
            if error.code() not in UNKNOWN:
                raise
        finally:
            responses.cancel()


class Clients:
    """
    Writer, watcher and lock workloads that run until stopped, and their observations.
    """

    def __init__(self, servers, rng) -> None:
        self._servers = servers
        self._random = rng
        self.ending, self.heard_last = threading.Event(), threading.Event()
        self.acknowledged: dict[bytes, int] = {}
        self.events: list[tuple[int, bytes]] = []
        self.resumed = 0
        self.held = 0
        self._holders = 0

    def have_done_much(self) -> bool:
        return len(self.acknowledged) > 100 and self.resumed > 2 and self.held > 2

    def write(self, number):
        with Client(self._servers) as client:
            for item in count():
                if self.ending.is_set():
                    return
                value = b"%d %d" % (number, item)
                put = client.call(
                    "/etcdserverpb.KV/Put", key=b"written/%d" % number, value=value
                )
                if put is not None:
                    self.acknowledged[value] = put.header.revision
                time.sleep(0.01)

    def watch(self):
        """Record all events, occasionally resuming the watch on another member."""
        with Client(self._servers) as client:
            while not self.heard_last.is_set():
                revision = self.events[-1][0] + 1 if self.events else 1
                for events in client.watch(revision):
                    for event in events:
                        self.events.append((event.kv.mod_revision, event.kv.value))
                        if event.kv.value == LAST:
                            self.heard_last.set()
                    if self.heard_last.is_set() or self._random.random() < 0.01:
                        break
                self.resumed += 1

    def hold(self):
        """Repeatedly acquire the lock, and check that there is no other holder."""
        with Client(self._servers) as client:
            while not self.ending.is_set():
                lease_id = client.insist("/etcdserverpb.Lease/LeaseGrant", TTL=60).ID
                lock = client.call("/v3lockpb.Lock/Lock", name=b"lock", lease=lease_id)
                if lock is not None:
                    self._holders += 1
                    assert self._holders == 1
                    time.sleep(self._random.random())
                    found = client.insist("/etcdserverpb.KV/Range", key=lock.key)
                    assert [item.lease for item in found.kvs] == [lease_id]
                    assert self._holders == 1
                    self._holders -= 1
                    self.held += 1
                client.revoke(lease_id)


def kill_leader(servers, rng):
    """Kill the leader, and start it again after a while."""
    name = until(servers[0].leader_name, "there is a leader")
    (leader,) = [server for server in servers if server.name == name]
    leader.kill()
    time.sleep(rng.uniform(1, 2))
    leader.start()
    leader.wait_ready()


def test_no_acknowledged_v3_write_is_lost_while_leaders_are_killed(make_cluster):
    servers = make_cluster(3)
    rng = random.Random(SEED)
    clients = Clients(servers, random.Random(SEED))
    with ThreadPoolExecutor() as pool, Client(servers) as client:
        running = [pool.submit(clients.write, number) for number in range(WRITERS)]
        running += [pool.submit(clients.hold) for _ in range(2)]
        watching = pool.submit(clients.watch)
        try:
            for _ in range(2):
                time.sleep(rng.uniform(0.5, 1))
                kill_leader(servers, rng)
            until(clients.have_done_much, "there is something to compare")
        finally:
            clients.ending.set()
        for item in running:
            item.result()
        client.insist("/etcdserverpb.KV/Put", key=LAST, value=LAST)
        received = clients.heard_last.wait(WAIT_TIMEOUT_SECONDS)
        clients.heard_last.set()
        watching.result()

    assert received
    revisions = [revision for revision, _ in clients.events]
    assert revisions == list(range(2, revisions[-1] + 1))
    values = {value: revision for revision, value in clients.events if value}
    assert len(values) == sum(bool(value) for _, value in clients.events), "once each"
    assert clients.acknowledged.items() <= values.items()

    hashes = set()
    for server in servers:
        with Client([server]) as client:
            # wait until it has caught up
            client.insist("/etcdserverpb.KV/Range", key=LAST)
            path = "/etcdserverpb.Maintenance/HashKV"
            hashes.add(client.insist(path, revision=revisions[-1]).hash)
    assert len(hashes) == 1
