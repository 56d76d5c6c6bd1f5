"""The workloads of the crowd test: many well-behaved clients at the same time."""

import asyncio
import contextlib
import itertools
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from functools import partial
from random import Random

import attrs
from h2.exceptions import ProtocolError

from tests.long.crowd.clients import (
    PROTOCOLS,
    Client,
    GrpcClient,
    RequestFailed,
    V2Client,
)
from tests.support.servers import HOST, Server

DIRECTORY = b"/crowd"
STEP_SECONDS = 120.0  # A client that waits longer for one step is stuck.
SLOW_READERS = 10  # of each kind: ranges and watches
SLOW_VALUES = 12  # enough to fill the kernel's buffers
SLOW_BYTES_PER_SECOND = 125_000
SLOW_SECONDS = 15.0
SLOW_WRITERS = 60
UPLOAD_BYTES_PER_SECOND = 25_000
# etcd's own client retries these, and any cluster returns them during an election.
_ELECTION_ERRORS = ("etcdserver: leader changed", "etcdserver: no leader")


@attrs.frozen
class Workload:
    """
    :ivar addresses: ``one`` source address, or ``many`` for one per client.
    :ivar target: a ``single`` member, or a ``follower`` in a cluster of three.
    """

    run: Callable[[Crowd], Awaitable[None]]
    protocol: str
    clients: int
    value_kib: int
    addresses: str = "many"
    target: str = "single"

    @property
    def name(self) -> str:
        return (
            f"{self.run.__name__}-{self.protocol}-"
            f"{self.clients}x{self.value_kib}KiB-{self.addresses}-{self.target}"
        )


@attrs.define
class Crowd:
    """
    The clients of one workload, and their errors.

    :ivar servers: the leader first. The clients use the last one.
    :ivar tls_ports: the TLS client port of each server.
    """

    workload: Workload
    servers: list[Server]
    tls_ports: list[int]
    errors: Counter[str] = attrs.Factory(Counter)
    value: bytes = attrs.field(init=False)
    _clients: list[Client] = attrs.Factory(list)

    def __attrs_post_init__(self) -> None:
        self.value = Random(0).randbytes(self.workload.value_kib << 9).hex().encode()

    async def run(self) -> None:
        try:
            await self._attempt(self.workload.run(self), None)
        finally:
            for client in self._clients:
                client.close()

    async def gather(self, steps: Iterable[Awaitable]) -> list:
        """Run steps concurrently, count their errors, and return the other results."""
        attempts = [self._attempt(step, STEP_SECONDS) for step in steps]
        return list(itertools.chain(*await asyncio.gather(*attempts)))

    async def _attempt(self, step: Awaitable, seconds: float | None) -> list:
        try:
            return [await asyncio.wait_for(step, seconds)]
        except RequestFailed as error:
            self.errors[str(error)] += 1
        except (OSError, ProtocolError) as error:
            self.errors[type(error).__name__] += 1
        return []

    async def connect(
        self,
        number: int,
        kind: type[Client] | None = None,
        *,
        server: int = -1,
        tls: ssl.SSLContext | None = None,
    ) -> Client:
        source = f"127.1.{number // 250}.{number % 250 + 1}"
        client = await (kind or PROTOCOLS[self.workload.protocol]).connect(
            self.tls_ports[server] if tls else self.servers[server].port,
            HOST if self.workload.addresses == "one" else source,
            tls,
        )
        self._clients.append(client)
        return client

    async def connect_all(self) -> list[Client]:
        return await self.gather(map(self.connect, range(self.workload.clients)))

    async def publish(self, count: int = 1) -> None:
        """Write values to ``DIRECTORY`` through the leader."""
        kind = V2Client if self.workload.protocol == "v2" else GrpcClient
        client = await self.connect(0, kind, server=0)
        for number in range(count):
            await self.gather([client.put(b"%b/%d" % (DIRECTORY, number), self.value)])

    async def expect_values(self, client: Client, count: int = 1) -> None:
        if await client.get(DIRECTORY) != [self.value] * count:
            raise RequestFailed("wrong values")

    async def expect_events(self, events: AsyncIterator, count: int = 1) -> None:
        received = []
        async with contextlib.aclosing(events):
            async for values in events:
                received += values
                if len(received) >= count:
                    break
        if received != [self.value] * count:
            raise RequestFailed("missing or wrong events")


async def _start_watch(client: Client) -> AsyncIterator:
    events = client.watch(DIRECTORY)
    await anext(events, None)
    return events


async def read(crowd: Crowd) -> None:
    """All clients read the same value."""
    await crowd.publish()
    clients = await crowd.connect_all()
    await crowd.gather(map(crowd.expect_values, clients))


async def write(crowd: Crowd) -> None:
    """Each client writes a key of its own."""
    clients = await crowd.connect_all()
    await crowd.gather(
        client.put(b"/bulk/%d" % number, crowd.value)
        for number, client in enumerate(clients)
    )


async def watch(crowd: Crowd) -> None:
    """All clients receive the same event."""
    watches = await crowd.gather(map(_start_watch, await crowd.connect_all()))
    await asyncio.gather(
        crowd.publish(), crowd.gather(map(crowd.expect_events, watches))
    )


async def slow_readers(crowd: Crowd) -> None:
    """A few clients read ranges and events at 1 Mbit/s while the crowd writes."""
    slow = await crowd.gather(map(crowd.connect, range(2 * SLOW_READERS)))
    watches = await crowd.gather(map(_start_watch, slow[:SLOW_READERS]))
    await crowd.publish(SLOW_VALUES)
    for client in slow:
        client.bytes_per_second = SLOW_BYTES_PER_SECOND

    async def load() -> None:
        await asyncio.sleep(SLOW_SECONDS / 2)
        await asyncio.gather(write(crowd), asyncio.sleep(SLOW_SECONDS / 2))
        for client in slow:
            client.bytes_per_second = 0

    reads = [crowd.expect_events(events, SLOW_VALUES) for events in watches]
    reads += [crowd.expect_values(one, SLOW_VALUES) for one in slow[SLOW_READERS:]]
    await asyncio.gather(crowd.gather(reads), load())


async def slow_writers(crowd: Crowd) -> None:
    """Some clients upload at 200 kbit/s until the crowd has written."""
    slow = await crowd.gather(map(crowd.connect, range(SLOW_WRITERS)))
    for client in slow:
        client.bytes_per_second = UPLOAD_BYTES_PER_SECOND

    async def load() -> None:
        await asyncio.sleep(SLOW_SECONDS / 2)
        await write(crowd)
        for client in slow:
            client.bytes_per_second = 0

    uploads = [client.put(b"/slow", crowd.value) for client in slow]
    await asyncio.gather(crowd.gather(uploads), load())


async def _retry_during_election(request: Callable[[], Awaitable]) -> None:
    while True:
        try:
            return await request()
        except RequestFailed as error:
            if str(error) not in _ELECTION_ERRORS:
                raise
        await asyncio.sleep(0.1)


async def _fail_over(crowd: Crowd, users: list[str]) -> None:
    """
    Kill the leader, whose clients then all reconnect to one follower, over TLS.

    :param users: the users that the clients log in as. Without any, they keep a token.
    """
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_alpn_protocols(["h2"])
    await crowd.publish()
    admin = await crowd.connect(0, server=0)
    for user in ("root", *users):
        await admin.call("Auth/UserAdd", name=user, password=user)
        await admin.call("Auth/UserGrantRole", user=user, role="root")
    await admin.call("Auth/AuthEnable")
    await admin.log_in("root")

    async def attach(number: int) -> AsyncIterator:
        client = await crowd.connect(number, server=0, tls=tls)
        client.token = admin.token
        return await _start_watch(client)

    async def reconnect(number: int, events: AsyncIterator) -> None:
        with contextlib.suppress(RequestFailed, OSError):
            await anext(events)
        client = await crowd.connect(number, tls=tls)
        client.token = admin.token
        if users:
            user = users[number % len(users)]
            await _retry_during_election(partial(client.log_in, user))
        await _retry_during_election(partial(crowd.expect_values, client))

    watches = await crowd.gather(map(attach, range(crowd.workload.clients)))
    crowd.servers[0].kill()
    await crowd.gather(itertools.starmap(reconnect, enumerate(watches)))


async def failover_tokens(crowd: Crowd) -> None:
    """After a failover, all clients reconnect and read with the token they have."""
    await _fail_over(crowd, [])


async def failover_password(crowd: Crowd) -> None:
    """After a failover, all clients log in as the same user."""
    await _fail_over(crowd, ["app"])


async def failover_users(crowd: Crowd) -> None:
    """After a failover, each client logs in as a user of its own."""
    await _fail_over(crowd, [f"app{n}" for n in range(crowd.workload.clients)])


def workloads() -> Iterator[Workload]:
    for run, protocol in itertools.product((read, write, watch), PROTOCOLS):
        if protocol == "websocket" and run is not watch:
            continue
        few = 200 if run is write else 400
        for addresses in ("one", "many"):
            yield Workload(run, protocol, few, 1024, addresses)
            yield Workload(run, protocol, 3000, 100, addresses)
        if protocol == "grpc":
            yield Workload(run, protocol, few, 1024, target="follower")
    for protocol in ("grpc", "gateway", "v2"):
        yield Workload(slow_readers, protocol, 200, 1024)
        yield Workload(slow_writers, protocol, 200, 1024)
    yield Workload(failover_tokens, "grpc", 3000, 100, target="follower")
    yield Workload(failover_password, "grpc", 400, 100, target="follower")
    yield Workload(failover_users, "grpc", 300, 100, "one", "follower")
