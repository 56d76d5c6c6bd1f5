"""
The methods that the blocking and asyncio clients have in common.

Each function supplies one method's parameters and docstring to both clients, which add
only their way of waiting. It runs in the caller's thread.
"""

# ruff: noqa: SLF001 -- these functions become methods of the proxies

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Concatenate, Final, ParamSpec, TypeVar

from twisted.internet.defer import Deferred

import kvd.client
from kvd.client import recipes, v3
from kvd.client.background import BackgroundCall
from kvd.client.ownership import run_shielded
from kvd.client.proxies import (
    Acquisition,
    BaseClient,
    BaseHeldLock,
    Proxy,
    Recipe,
    start_watching_directory,
)

P = ParamSpec("P")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., object])
AnyRecipe = TypeVar("AnyRecipe", bound=Recipe[Any])


def as_method(wrapper: F, function: Callable[..., object], returns: str = "") -> F:
    """
    Give a client's method the name, parameters and docstring of a function below.

    :param returns: the result type. By default, it is that of the function's Deferred
        or ``BackgroundCall``.
    """
    _copy_signature(wrapper, function, returns or _result_type(function))
    wrapper.__doc__ = function.__doc__
    # ``checked`` validates the arguments of a method that has annotations.
    target = next(iter(inspect.signature(function).parameters))
    wrapper.__annotations__ = {
        name: hint
        for name, hint in function.__annotations__.items()
        if name not in {target, "return"}
    }
    return wrapper


def _result_type(function: Callable[..., object]) -> str:
    annotation: str = inspect.signature(function).return_annotation
    return annotation.partition("[")[2].removesuffix("]")


def _copy_signature(
    wrapper: Callable[..., object], original: Callable[..., object], returns: str
) -> None:
    target, *parameters = inspect.signature(original).parameters.values()
    parameters.insert(0, inspect.Parameter("self", target.kind))
    wrapper.__name__, wrapper.__annotations__ = original.__name__, {}
    signature = inspect.Signature(parameters, return_annotation=returns)
    vars(wrapper)["__signature__"] = signature


def recipe_factory(
    kind: type[AnyRecipe], original: Callable[Concatenate[Any, P], object]
) -> Callable[Concatenate[Any, P], AnyRecipe]:
    """Make a client method that creates a recipe's proxy from its arguments."""

    def create_proxy(
        self: BaseClient, /, *args: P.args, **kwargs: P.kwargs
    ) -> AnyRecipe:
        return kind(self, lambda client: original(client, *args, **kwargs))

    _copy_signature(create_proxy, original, kind.__name__)
    create_proxy.__doc__ = (
        f"Create a :class:`kvd.client.recipes.{original.__name__}` for this client."
    )
    return create_proxy


# -- Requests with the arguments of the Twisted method ---------------------------------


def _request(
    method: Callable[Concatenate[Any, P], Deferred[T]], docstring: str
) -> Callable[Concatenate[Any, P], BackgroundCall[T]]:
    def prepare(
        proxy: Proxy[Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> BackgroundCall[T]:
        return proxy._prepare_request(method, *args, **kwargs)

    _copy_signature(prepare, method, f"BackgroundCall[{_result_type(method)}]")
    prepare.__doc__ = docstring
    return prepare


get = _request(
    v3.Client.get,
    "Read one key, or return None if it does not exist. "
    "See :meth:`kvd.client.v3.Client.get`.",
)
read_range = _request(
    v3.Client.range,
    "Read a range of keys, sorted in byte order. "
    "See :meth:`kvd.client.v3.Client.range`.",
)
put = _request(
    v3.Client.put,
    "Write a key, and return the new revision. See :meth:`kvd.client.v3.Client.put`.",
)
delete = _request(
    v3.Client.delete,
    "Delete keys, and return the number that were deleted. "
    "See :meth:`kvd.client.v3.Client.delete`.",
)
txn = _request(
    v3.Client.txn,
    "Atomically run ``then`` if all conditions are true, or else ``otherwise``. "
    "See :meth:`kvd.client.v3.Client.txn`.",
)
compact = _request(
    v3.Client.compact,
    "Discard the history before a revision, for all clients. "
    "See :meth:`kvd.client.v3.Client.compact`.",
)
call = _request(
    v3.Client.call,
    "Call any other v3 method, such as ``maintenance/status``. "
    "See :meth:`kvd.client.v3.Client.call`.",
)
sync = _request(
    v3.Client.sync,
    "Discover the endpoints of all members, and return the updated list. "
    "See :meth:`kvd.client.v3.Client.sync`.",
)
revoke = _request(
    v3.Lease.release,
    "Revoke the lease, which deletes its keys. "
    "See :meth:`kvd.client.v3.Lease.release`.",
)
put_item = _request(
    recipes.Queue.put,
    "Append an item, and return its name. See :meth:`kvd.client.recipes.Queue.put`.",
)
discard = _request(
    recipes.Queue.discard,
    "Delete a failed item. See :meth:`kvd.client.recipes.Queue.discard`.",
)
value = _request(
    recipes.Counter.value,
    "Return the current value. See :meth:`kvd.client.recipes.Counter.value`.",
)
add = _request(
    recipes.Counter.add,
    "Add to the counter, and return the new value. "
    "See :meth:`kvd.client.recipes.Counter.add`.",
)
stop = _request(
    recipes.Registration.stop,
    "Unregister the instance. See :meth:`kvd.client.recipes.Registration.stop`.",
)
save_position = _request(
    recipes.DurableSubscription.done,
    "Save the position after an item. "
    "See :meth:`kvd.client.recipes.DurableSubscription.done`.",
)
publish = _request(
    recipes.Topic.publish,
    "Publish a message, and return its offset. "
    "See :meth:`kvd.client.recipes.Topic.publish`.",
)
forget = _request(
    recipes.Topic.forget,
    "Delete the saved position of a durable subscription. "
    "See :meth:`kvd.client.recipes.Topic.forget`.",
)


def members(
    client: BaseClient, *, timeout: float | None = None
) -> BackgroundCall[tuple[kvd.client.Member, ...]]:
    """List the cluster's members."""
    return client._prepare_request(v3.Client.members, timeout=timeout)


def release(held: BaseHeldLock[Any]) -> BackgroundCall[None]:
    """
    Release the lock or leadership, waiting at most ``Limits.release_seconds``.

    A failure is logged as a warning, and the lock then expires after its TTL.
    """
    return held._prepare_request(held._mark_released_on_purpose(recipes.Held.release))


def done(claim: BaseHeldLock[Any]) -> BackgroundCall[None]:
    """Remove the finished item; see :meth:`kvd.client.recipes.Claim.done`."""
    return claim._prepare_request(claim._mark_released_on_purpose(recipes.Claim.done))


def close(client: BaseClient) -> BackgroundCall[None]:
    """
    Close the client. Calls that are waiting raise :class:`~kvd.client.Closed`.

    Locks and leases that are still held expire after their TTL.
    """
    session = client._client_session
    return BackgroundCall(session, lambda: run_shielded(session.close()))


# -- Calls that add a timeout to the Twisted method ------------------------------------


def leader(
    proxy: Proxy[Any], timeout: float | None = None
) -> BackgroundCall[recipes.Leader | None]:
    """Return the current leader, if there is one, with a linearizable read."""
    return proxy._prepare_wait(recipes.Election.leader, timeout)


def contenders(
    client: BaseClient, path: str, *, timeout: float | None = None
) -> BackgroundCall[tuple[recipes.Contender, ...]]:
    """List the holders and then the waiters of any lock, semaphore or election."""
    recipe = recipes.Lock(client._twisted_object, path)
    return client._prepare_wait(lambda _: recipe.contenders(), timeout)


def size(proxy: Proxy[Any], timeout: float | None = None) -> BackgroundCall[int]:
    """Count the unfinished items, claimed or not. Failed items do not count."""
    return proxy._prepare_wait(recipes.Queue.size, timeout)


def items(
    proxy: Proxy[Any], timeout: float | None = None
) -> BackgroundCall[tuple[recipes.Item, ...]]:
    """List all unfinished items, claimed or not, oldest first."""
    return proxy._prepare_wait(recipes.Queue.items, timeout)


def failed(
    proxy: Proxy[Any], timeout: float | None = None
) -> BackgroundCall[tuple[recipes.Item, ...]]:
    """List the items that failed by exceeding ``attempts_max``, oldest first."""
    return proxy._prepare_wait(recipes.Queue.failed, timeout)


def block(proxy: Proxy[Any], timeout: float | None = None) -> BackgroundCall[None]:
    """Block the barrier, so that processes wait at it."""
    return proxy._prepare_wait(recipes.Barrier.block, timeout, writes=True)


def unblock(proxy: Proxy[Any], timeout: float | None = None) -> BackgroundCall[None]:
    """Release the barrier, so that all waiting processes pass."""
    return proxy._prepare_wait(recipes.Barrier.release, timeout, writes=True)


def is_blocked(proxy: Proxy[Any], timeout: float | None = None) -> BackgroundCall[bool]:
    """Return True if the barrier is blocked."""
    return proxy._prepare_wait(recipes.Barrier.is_blocked, timeout)


def wait(proxy: Proxy[Any], timeout: float | None = None) -> BackgroundCall[None]:
    """Wait until the barrier is open."""
    return proxy._prepare_wait(recipes.Barrier.wait, timeout)


def wait_registered(
    proxy: Proxy[Any], timeout: float | None = None
) -> BackgroundCall[None]:
    """
    Wait until the instance is registered.

    See :meth:`kvd.client.recipes.Registration.when_registered` for the errors.
    """
    return proxy._prepare_wait(recipes.Registration.when_registered, timeout)


def wait_lost(owned: Proxy[Any], timeout: float | None = None) -> BackgroundCall[str]:
    """Wait until this is lost or released, and return the reason."""
    return BackgroundCall(
        owned._client_session, owned._twisted_object.when_lost, True, timeout
    )


def leave(
    entered: BaseHeldLock[Any], timeout: float | None = None
) -> BackgroundCall[None]:
    """Leave the barrier, and wait until all participants have left or crashed."""
    method = entered._mark_released_on_purpose(recipes.Entered.leave)
    return entered._prepare_wait(method, timeout, writes=True)


# -- Acquisitions, which receive the Twisted object in place of ``self`` ---------------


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


def read_lock(
    client: v3.Client,
    path: str,
    *,
    timeout: float | None = None,
    ttl: int = 30,
    margin_seconds: float | None = None,
) -> Acquisition:
    """Acquire a :class:`~kvd.client.recipes.ReadLock`, like :meth:`lock`."""
    recipe = recipes.ReadLock(client, path, ttl=ttl, margin_seconds=margin_seconds)
    return recipe.acquire, timeout


def write_lock(
    client: v3.Client,
    path: str,
    *,
    timeout: float | None = None,
    ttl: int = 30,
    margin_seconds: float | None = None,
) -> Acquisition:
    """Acquire a :class:`~kvd.client.recipes.WriteLock`, like :meth:`lock`."""
    recipe = recipes.WriteLock(client, path, ttl=ttl, margin_seconds=margin_seconds)
    return recipe.acquire, timeout


def semaphore(
    client: v3.Client,
    path: str,
    limit: int,
    *,
    timeout: float | None = None,
    ttl: int = 30,
    margin_seconds: float | None = None,
) -> Acquisition:
    """
    Acquire a slot of a :class:`~kvd.client.recipes.Semaphore`, like :meth:`lock`.

    :param limit: the maximum number of holders, at least 1.
    :raises kvd.client.recipes.LimitMismatch: a holder or waiter uses another limit.
    """
    recipe = recipes.Semaphore(
        client, path, limit, ttl=ttl, margin_seconds=margin_seconds
    )
    return recipe.acquire, timeout


LOCKS: Final[frozenset[object]] = frozenset({lock, read_lock, write_lock, semaphore})
"""The acquisitions whose result can decorate a function."""


def _start_subscription(
    subscription: recipes.Subscription,
) -> Deferred[recipes.Subscription]:
    """Start a subscription, so that it receives every message from now on."""
    return subscription.start().addCallback(lambda _: subscription)
