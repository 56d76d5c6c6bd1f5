"""Worker roles that exercise the service registry, topic and configuration recipes."""

from contextlib import closing, suppress

from kvd.client import NoResponse, OutcomeUnknown
from kvd.client.recipes import (
    ConfigWatcher,
    Instance,
    Message,
    Missed,
    Registration,
    ServiceRegistry,
    Settings,
    Subscription,
    Topic,
)
from kvd.client.v3 import Compacted, Delete, Put
from tests.integration.contention.program import RoleContext
from tests.integration.contention.roles import TIMES

KEPT = "kept"
"""Name of the topic that retains all messages."""

SHORT = "short"
"""Name of the topic that retains only the newest messages."""

RETAINED = {
    KEPT: {"retain_seconds": 900, "retain_max": None},
    SHORT: {"retain_seconds": None, "retain_max": 12},
}
BEFORE_RESUMING = 8
"""Number of messages after which a durable subscriber resubscribes."""
HISTORY = 50
"""Number of revisions that are kept, so few that a frozen worker loses events."""


def registry_of(work: RoleContext) -> ServiceRegistry:
    return ServiceRegistry(work.client, f"{work.root}/services", **TIMES)


def topic_of(work: RoleContext, of: str) -> Topic:
    return Topic(work.client, f"{work.root}/topics/{of}", **RETAINED[of])


async def compact(work: RoleContext) -> None:
    """Keep discarding all but the most recent history."""
    while True:
        await work.pause(1.0, 3.0)
        with suppress(NoResponse, OutcomeUnknown, Compacted):
            revision = (await work.wait_or_stop(work.client.range("/"))).revision
            if revision > HISTORY:
                await work.wait_or_stop(work.client.compact(revision - HISTORY))


# Registry


async def track_registration(
    work: RoleContext, of: str, registration: Registration
) -> None:
    """Log each time the registration is established or lost, until the worker stops."""
    with suppress(AttributeError):  # kvd 2.0 does not keep this revision.
        work.note("registered", of=of, index=registration._leased_key.revision)
    try:
        while True:
            work.note("found", of=of)
            why = await work.wait_or_stop(registration.when_lost())
            work.note("lost", of=of, why=why)
            await work.wait_or_stop(registration.when_registered())
    finally:
        work.note("leaves", of=of)
        await registration.stop()


async def register_instance(work: RoleContext) -> None:
    """Register this process as its own service instance."""
    facts = {"who": work.who}
    registering = registry_of(work).register("each", work.who, "10.0.0.1:80", facts)
    await track_registration(work, "each", await work.wait_or_stop(registering))


async def register_replacement(work: RoleContext) -> None:
    """Register under the worker's name, replacing the previous process of that name."""
    facts = {"who": work.who}
    registering = registry_of(work).register("one", work.name, "10.0.0.1:80", facts)
    await track_registration(work, "one", await work.wait_or_stop(registering))


async def log_instances(work: RoleContext, of: str) -> None:
    """Log the service's instance list each time it changes."""

    def subscribe_new(now: tuple[Instance, ...]) -> None:
        there = [instance.metadata["who"] for instance in now]
        work.note("list", of=of, there=there, index=instances.index)

    instances = registry_of(work).instances(of, subscribe_new)
    try:
        await work.wait_or_stop(instances.start())
        while True:
            await work.pause(1.0, 1.0)
    finally:
        instances.close()


async def watch_instances(work: RoleContext) -> None:
    await log_instances(work, "each")


async def watch_named_instances(work: RoleContext) -> None:
    await log_instances(work, "one")


# Topic


async def publish_messages(work: RoleContext) -> None:
    """Publish to both topics until the faults stop and a final publish succeeds."""
    topics = {of: topic_of(work, of) for of in RETAINED}
    serial = 0
    last: set[str] = set()
    while last != set(topics):
        serial += 1
        is_winding_down = work.is_winding_down
        for of, topic in topics.items():
            text = f"{work.who} {serial}"
            work.note("saying", of=of, text=text)
            try:
                offset = await work.wait_or_stop(topic.publish(text))
            except NoResponse, OutcomeUnknown:
                continue
            work.note("said", of=of, offset=offset, text=text)
            if is_winding_down:
                last.add(of)
        await work.pause(0.03, 0.12)
    work.note("said all")


def log_item(
    work: RoleContext, of: str, item: Message | Missed, **facts: object
) -> None:
    if isinstance(item, Message):
        work.note("heard", of=of, offset=item.offset, text=item.text, **facts)
    else:
        work.note("missed", of=of, after=item.after, before=item.before, **facts)


async def until_removed(work: RoleContext, of: str, offset: int) -> None:
    """
    Wait until the topic retains no message up to ``offset``, or the faults stop.

    A fixed pause is not enough to miss messages, because a busy machine publishes too
    few.
    """
    while not work.is_winding_down:
        with closing(topic_of(work, of).subscribe(after=0)) as retained:
            oldest = await work.wait_or_stop(retained.next())
        if oldest.position > offset:
            return
        await work.pause(0.5, 0.5)


async def log_subscription(
    work: RoleContext, of: str, subscription: Subscription, *, dozes: float
) -> None:
    """
    Log every message and gap that a subscription delivers.

    :param dozes: the probability of pausing after an item until messages have been
        missed.
    """
    try:
        started = await work.wait_or_stop(subscription.start())
        work.note("listens", of=of, after=started, by="")
        while True:
            log_item(work, of, await work.wait_or_stop(subscription.next()), by="")
            if work.random.random() < dozes and not work.is_winding_down:
                # An open watch would keep receiving the messages.
                subscription.close()
                await work.pause(1.0, 3.0)
                await until_removed(work, of, subscription.position)
                subscription = topic_of(work, of).subscribe(after=subscription.position)
    finally:
        subscription.close()


async def subscribe_new(work: RoleContext) -> None:
    await log_subscription(work, KEPT, topic_of(work, KEPT).subscribe(), dozes=0.0)


async def subscribe_lagging(work: RoleContext) -> None:
    """
    Subscribe to the short-retention topic, pausing sometimes so that messages are
    missed.
    """
    subscription = topic_of(work, SHORT).subscribe(after=0)
    await log_subscription(work, SHORT, subscription, dozes=0.03)


async def consume(work: RoleContext) -> None:
    """Consume a durable subscription, periodically resuming from its saved position."""
    topic = topic_of(work, KEPT)
    while True:
        subscription = topic.durable(work.name)
        try:
            started = await work.wait_or_stop(subscription.start())
            work.note("listens", of=KEPT, after=started, by=work.name)
            for _ in range(BEFORE_RESUMING):
                item = await work.wait_or_stop(subscription.next())
                log_item(work, KEPT, item, by=work.name)
                if work.random.random() < 0.5:
                    work.note("finishing", by=work.name, position=item.position)
                    await work.wait_or_stop(subscription.done(item))
                    work.note("finished", by=work.name, position=item.position)
        finally:
            subscription.close()


# Configuration

KEYS = ("a", "b", "dir/c", "dir/d")


async def write(work: RoleContext, key: str, value: str | None) -> bool:
    """
    Perform a write, logging before and after. Return whether its outcome is known.
    """
    work.note("setting", key=key, value=value)
    path = f"{work.root}/config/{key}"
    operation = Delete(path) if value is None else Put(path, value)
    try:
        done = await work.wait_or_stop(work.client.txn(then=[operation]))
    except NoResponse, OutcomeUnknown:
        return False
    work.note("set", key=key, value=value, index=done.revision)
    return True


async def configure(work: RoleContext) -> None:
    """
    Randomly set and delete this worker's configuration keys, and finally set them all.
    """
    serial = 0
    left = set(KEYS)
    while left:
        serial += 1
        is_winding_down = work.is_winding_down
        name = min(left) if is_winding_down else work.random.choice(KEYS)
        key = f"{work.name}/{name}"
        value = (
            None if work.random.random() < 0.2 and not is_winding_down else str(serial)
        )
        output = None if value is None else f"{work.who} {value}"
        if await write(work, key, output) and is_winding_down:
            left.discard(name)
        await work.pause(0.05, 0.15)
    work.note("configured")


async def watch_config(work: RoleContext) -> None:
    """Log the whole configuration each time it changes, with its index."""

    def subscribe_new(settings: Settings[str], _: object) -> None:
        work.note("config", index=settings.index, values=dict(settings.values))

    config = ConfigWatcher(work.client, f"{work.root}/config", changed=subscribe_new)
    try:
        await work.wait_or_stop(config.start())
        while True:
            await work.pause(0.5, 0.5)
            work.note("config reached", index=config.index)
    finally:
        config.close()
