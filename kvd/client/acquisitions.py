"""
The methods of the blocking and asyncio clients that acquire a resource, such as a lock.

Each function supplies one method's parameters and docstring to both clients. It runs in
the caller's thread, and receives the Twisted object in place of ``self``.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import partial
from typing import TypeVar

from twisted.internet.defer import Deferred

from kvd.client import recipes, v3
from kvd.client.proxies import Acquisition, start_watching_directory

F = TypeVar("F", bound=Callable[..., object])


def as_method(wrapper: F, function: Callable[..., Acquisition], returns: str) -> F:
    """Give a client's method the name, parameters and docstring of a function below."""
    target, *parameters = inspect.signature(function).parameters.values()
    wrapper.__name__, wrapper.__doc__ = function.__name__, function.__doc__
    wrapper.__annotations__ = {item.name: item.annotation for item in parameters}
    parameters.insert(0, inspect.Parameter("self", target.kind))
    signature = inspect.Signature(parameters, return_annotation=returns)
    vars(wrapper)["__signature__"] = signature
    return wrapper


def campaign(
    election: recipes.Election, name: str, timeout: float | None = None
) -> Acquisition:
    """Wait to become the leader under a name. To resign, release the result."""
    return partial(election.campaign, name), timeout


def take(queue: recipes.Queue, timeout: float | None = None) -> Acquisition:
    """Wait for an item in the queue, and claim it."""
    return queue.take, timeout


def enter(barrier: recipes.DoubleBarrier, timeout: float | None = None) -> Acquisition:
    """Enter the barrier, and wait for the other participants."""
    return barrier.enter, timeout


def register(
    registry: recipes.ServiceRegistry,
    service: str,
    instance_id: str,
    address: str,
    metadata: Mapping[str, str] | None = None,
    *,
    timeout: float | None = None,
) -> Acquisition:
    """
    Register an instance of a service.

    See :meth:`kvd.client.recipes.ServiceRegistry.register`.
    """
    return partial(registry.register, service, instance_id, address, metadata), timeout


def instances(
    registry: recipes.ServiceRegistry, service: str, *, timeout: float | None = None
) -> Acquisition:
    """Load the instances of a service, and keep the list up to date."""
    make = partial(registry.instances, service)
    return partial(start_watching_directory, make), timeout


def subscribe(
    topic: recipes.Topic, *, after: int | None = None, timeout: float | None = None
) -> Acquisition:
    """Start a subscription; see :meth:`kvd.client.recipes.Topic.subscribe`."""
    return partial(_start_subscription, topic.subscribe(after=after)), timeout


def durable(
    topic: recipes.Topic,
    name: str,
    *,
    oldest: bool = False,
    timeout: float | None = None,
) -> Acquisition:
    """Resume a named subscription; see :meth:`kvd.client.recipes.Topic.durable`."""
    return partial(_start_subscription, topic.durable(name, oldest=oldest)), timeout


def lease(client: v3.Client, ttl: int, *, timeout: float | None = None) -> Acquisition:
    """Create a lease of ``ttl`` seconds, and renew it in the background."""
    return partial(client.lease, ttl, timeout=timeout), None


def lock(
    client: v3.Client,
    path: str,
    *,
    timeout: float | None = None,
    ttl: int = 30,
    margin_seconds: float | None = None,
) -> Acquisition:
    """
    Acquire a :class:`~kvd.client.recipes.Lock`, which is not reentrant.

    The result can also decorate a function, so that each call holds the lock.

    :param timeout: with 0, do not wait for another holder, but allow the cluster
        ``Limits.request_seconds`` to respond.
    :param ttl: the whole seconds after which a crashed holder's lock is released.
    :raises TimeoutError: the lock is busy.
    :raises kvd.client.NoResponse: the cluster was unreachable until the timeout.
    """
    recipe = recipes.Lock(client, path, ttl=ttl, margin_seconds=margin_seconds)
    return recipe.acquire, timeout


def _start_subscription(
    subscription: recipes.Subscription,
) -> Deferred[recipes.Subscription]:
    """Start a subscription, so that it receives every message from now on."""
    return subscription.start().addCallback(lambda _: subscription)
