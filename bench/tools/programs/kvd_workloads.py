"""
The workloads of kvd's three client flavors. Each returns its number of correct results.
"""

from collections.abc import Callable
from inspect import isawaitable
from typing import Any, TypedDict

import attrs
from treq.client import HTTPClient
from twisted.web.client import Agent, HTTPConnectionPool

from kvd.client import recipes, v3


async def result(call: Any) -> Any:
    """Return the result of a call, which the blocking client has already completed."""
    return await call if isawaitable(call) else call


@attrs.define
class Workloads:
    """
    The workloads of the asyncio and blocking clients.

    :ivar prefix: the prefix of the existing keys.
    :ivar path: an unused prefix, for the keys that a workload writes.
    :ivar keys: existing keys with their values, one for each item of a short workload.
    """

    client: Any
    prefix: str
    path: str
    items: int
    keys: list[list[str]]

    def recipe(self, name: str, *arguments: object) -> Any:
        """Return the recipe of this name at ``path``. A lock is acquired."""
        return getattr(self.client, name)(self.path, *arguments)

    async def count_instances(self, registry: Any) -> int:
        return len(list(await result(registry.instances("service"))))

    async def read_configuration(self) -> Any:
        return await result(self.recipe("config", str))

    async def connect(self) -> None:
        await result(self.client.get("none"))

    async def get(self) -> int:
        found = 0
        for key, value in self.keys:
            found += (await result(self.client.get(key))).value == value.encode()
        return found

    async def prefix_read(self) -> int:
        return len(list(await result(self.client.range(v3.prefix(self.prefix)))))

    async def watch(self) -> int:
        watch, events = self.client.watch(v3.prefix(self.prefix), after=1), 0
        while events < self.items:
            events += len((await result(watch.next())).events)
        return events

    async def put(self) -> int:
        put = self.client.put
        return len({await result(put(self.path + key, it)) for key, it in self.keys})

    async def _hold(self, acquire: Callable[[], Any]) -> int:
        tokens = set()
        for _ in range(self.items):
            held = await result(acquire())
            tokens.add(held.token)
            await result(held.release())
        return len(tokens)

    async def lock(self) -> int:
        return await self._hold(lambda: self.recipe("lock"))

    async def read_lock(self) -> int:
        return await self._hold(lambda: self.recipe("read_lock"))

    async def write_lock(self) -> int:
        return await self._hold(lambda: self.recipe("write_lock"))

    async def semaphore(self) -> int:
        return await self._hold(lambda: self.recipe("semaphore", 3))

    async def election(self) -> int:
        election = self.recipe("election")
        return await self._hold(lambda: election.campaign("candidate"))

    async def double_barrier(self) -> int:
        barrier, tokens = self.recipe("double_barrier", 1), set()
        for _ in range(self.items):
            entered = await result(barrier.enter())
            tokens.add(entered.token)
            await result(entered.leave())
        return len(tokens)

    async def barrier(self) -> int:
        barrier, blocked = self.recipe("barrier"), 0
        for _ in range(self.items):
            await result(barrier.block())
            blocked += await result(barrier.is_blocked())
            await result(barrier.release())
            await result(barrier.wait())
        return blocked

    async def counter(self) -> int:
        counter = self.recipe("counter")
        for _ in range(self.items):
            await result(counter.add())
        return int(await result(counter.value()))

    async def queue(self) -> int:
        queue, taken = self.recipe("queue"), 0
        for _, value in self.keys:
            await result(queue.put(value))
        for _, value in self.keys:
            claim = await result(queue.take())
            taken += claim.item.text == value
            await result(claim.done())
        return taken

    async def take(self) -> int:
        """Take and finish the jobs that are already in the queue."""
        queue, names = self.recipe("queue"), set()
        for _ in range(self.items):
            claim = await result(queue.take())
            names.add(claim.item.name)
            await result(claim.done())
        return len(names)

    async def topic(self) -> int:
        topic, received = self.recipe("topic"), 0
        offsets = [await result(topic.publish(value)) for _, value in self.keys]
        subscription = topic.subscribe(after=offsets[0] - 1)
        if not isinstance(subscription, recipes.Subscription):
            subscription = await result(subscription)
        for _, value in self.keys:
            received += (await result(subscription.next())).text == value
        return received

    async def registry(self) -> int:
        registry = self.recipe("registry")
        registrations = [
            await result(registry.register("service", f"i{number}", "127.0.0.1:1"))
            for number in range(self.items)
        ]
        count = await self.count_instances(registry)
        for registration in registrations:
            await result(registration.stop())
        return count

    async def configuration(self) -> int:
        for number, (_, value) in enumerate(self.keys):
            await result(self.client.put(f"{self.path}/{number}", value))
        return len(await self.read_configuration())

    async def typed_configuration(self) -> int:
        """Build an object of all existing keys."""
        names = {key.removeprefix(self.prefix).split("/")[0] for key, _ in self.keys}
        # mypy expects the fields to be a literal.
        model = TypedDict("model", dict.fromkeys(names, dict[str, bytes]))  # type: ignore[misc]
        config = await result(self.client.config(self.prefix, build=model))
        return sum(map(len, config.current.values()))


class TwistedWorkloads(Workloads):
    """The Twisted client's recipes are classes that take the client."""

    def recipe(self, name: str, *arguments: object) -> Any:
        title = "ServiceRegistry" if name == "registry" else name.title()
        kind = getattr(recipes, title.replace("_", ""))
        recipe = kind(self.client, self.path, *arguments)
        return recipe.acquire() if isinstance(recipe, recipes.Lock) else recipe

    async def count_instances(self, registry: Any) -> int:
        async with registry.instances("service") as instances:
            return len(list(instances))

    async def read_configuration(self) -> Any:
        watcher: recipes.ConfigWatcher[Any] = recipes.ConfigWatcher(
            self.client, self.path
        )
        async with watcher as configuration:
            return dict(configuration)

    async def service_agent(self) -> int:
        """Send requests to a service whose only instance is the member."""
        from twisted.internet import reactor

        registry, served = self.recipe("registry"), 0
        agent = Agent(reactor, pool=HTTPConnectionPool(reactor))
        async with (
            await registry.register("service", "member", self.client.endpoints[0]),
            recipes.ServiceAgent(registry, agent) as service_agent,
        ):
            http = HTTPClient(service_agent)
            for _ in range(self.items):
                response = await http.get("service://service/version")
                served += "etcdserver" in await response.json()
        return served
