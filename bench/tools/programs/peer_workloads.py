"""The workloads of ``kvd_workloads`` that the usual clients for etcd also have."""

from typing import Any

import aetcd
import attrs
import etcd3gw


@attrs.define
class _Peer:
    host: str
    port: int
    prefix: str
    path: str
    items: int
    keys: list[list[str]]
    client: Any = None


class Aetcd(_Peer):
    """An asyncio client that uses gRPC."""

    async def connect(self) -> None:
        options = {"grpc.max_receive_message_length": -1}
        self.client = aetcd.Client(self.host, self.port, options=options)
        await self.client.get(b"none")

    async def get(self) -> int:
        found = 0
        for key, value in self.keys:
            found += (await self.client.get(key.encode())).value == value.encode()
        return found

    async def prefix_read(self) -> int:
        # The result creates each key's object only when it is read.
        return len(list(await self.client.get_prefix(self.prefix.encode())))

    async def watch(self) -> int:
        events = 0
        prefix = self.prefix.encode()
        async for _ in await self.client.watch_prefix(prefix, start_revision=1):
            events += 1
            if events == self.items:
                break
        return events

    async def put(self) -> int:
        revisions = set()
        for key, value in self.keys:
            result = await self.client.put(f"{self.path}{key}".encode(), value.encode())
            revisions.add(result.header.revision)
        return len(revisions)

    async def lock(self) -> int:
        held = 0
        for _ in range(self.items):
            lock = self.client.lock(self.path.encode())
            held += await lock.acquire() and await lock.release()
        return held


class Etcd3gw(_Peer):
    """A blocking client that uses the JSON gateway, as kvd's clients do."""

    async def connect(self) -> None:
        self.client = etcd3gw.client(self.host, self.port, api_path="/v3/")
        self.client.get("none")

    async def get(self) -> int:
        return sum(self.client.get(key) == [value.encode()] for key, value in self.keys)

    async def prefix_read(self) -> int:
        return len(self.client.get_prefix(self.prefix))

    async def put(self) -> int:
        return sum(self.client.put(self.path + key, value) for key, value in self.keys)

    async def lock(self) -> int:
        locks = (self.client.lock(self.path) for _ in range(self.items))
        return sum(lock.acquire() and lock.release() for lock in locks)
