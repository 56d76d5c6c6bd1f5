"""
Service discovery: instances register while they live, and clients find them by the
service's name.
"""

# Twisted leaves Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

import json
from collections.abc import Callable, Mapping

import attrs
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvd.base.deprecation import renamed
from kvd.client.errors import (
    ClientError,
    Closed,
)
from kvd.client.hold import Listeners, run_to_end
from kvd.client.recipes.directory import DirectoryView, LiveDirectory, call_listener
from kvd.client.recipes.keys import Tree
from kvd.client.recipes.register import Register
from kvd.client.recipes.renewed_key import RenewedDirectory, RenewedKey
from kvd.client.renewal import Times
from kvd.client.values import Node
from kvd.client.watch import Change


def _texts(found: Mapping[str, str]) -> dict[str, str]:
    made = dict(found)
    if not all(isinstance(each, str) for pair in made.items() for each in pair):
        raise ValueError("metadata keys and values must be strings")
    return made


def name_of(text: str) -> str:
    """
    Check the name of a service, or the id of an instance.

    :raises ValueError: it can be no key, or only a hidden one.
    """
    if not text or "/" in text or text.startswith("_") or text in {".", ".."}:
        raise ValueError(
            f"invalid name {text!r}: a name must not be empty, contain a slash, start "
            "with an underscore, or be . or .."
        )
    return text


def _is_address(_: object, __: object, value: str) -> None:
    is_text = isinstance(value, str) and value and value.isprintable()
    if not is_text or " " in value:
        raise ValueError(
            f"invalid address {value!r}: expected a printable string without spaces"
        )


@attrs.frozen
class Instance:
    """
    An instance of a service.

    :ivar id: an ID that is unique within the service.
    :ivar address: a URL or a ``host:port`` pair.
    :ivar metadata: additional information, such as a zone, version or weight.
    :raises ValueError: the ID, address or metadata is invalid.

    .. versionadded:: 1.0
    """

    id: str = attrs.field(converter=name_of)
    address: str = attrs.field(validator=_is_address)
    metadata: Mapping[str, str] = attrs.field(factory=dict, converter=_texts)

    def written(self, session: str) -> str:
        """
        Return the value of the instance's key for one registration session.

        :meta private:
        """
        said = {
            "address": self.address,
            "metadata": self.metadata,
            "session": session,
        }
        return json.dumps(said, separators=(",", ":"))


def _read(node: Node) -> Instance | None:
    """Parse an instance; None: the value was not written by a registration."""
    try:
        said = json.loads(node.value or "")
        return Instance(node.name, said["address"], said.get("metadata", {}))
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        return None


@attrs.define(eq=False, repr=False)
class Instances(LiveDirectory):
    """
    A live list of the registered instances of one service.

    Changes are applied in order, and are skipped only if the list falls behind the
    retained history. A crashed instance stays listed until its TTL expires. While the
    cluster is unreachable, the list keeps its last contents, and ``age_seconds`` tells
    how old they may be.

    :param changed: called with the new list after each change. Exceptions are logged.
    :ivar now: the current instances, sorted by ID. Empty until the first list is
        loaded.
    :ivar index: the index or revision of the latest applied change. Initially 0.

    .. versionadded:: 1.0
    """

    _deep: bool = attrs.field(default=False, init=False)
    _changed: Callable[[tuple[Instance, ...]], object] | None
    _by_key: dict[str, tuple[Node, Instance | None]] = attrs.field(
        factory=dict, init=False
    )
    now: tuple[Instance, ...] = attrs.field(default=(), init=False)
    index: int = attrs.field(default=0, init=False)

    @property
    def unreadable(self) -> tuple[str, ...]:
        """The keys under the service's path that are not valid registrations."""
        return tuple(key for key, (_, read) in self._by_key.items() if read is None)

    def _take(self, followed: DirectoryView, _: Change | None) -> None:
        before = self._by_key
        self._by_key = {
            key: before[key]
            if key in before and before[key][0] == node
            # An instance that did not change is not read anew.
            else (node, _read(node))
            for key, node in followed.nodes.items()
        }
        self.index = followed.index
        known = [each for _, each in self._by_key.values() if each is not None]
        before_now = self.now
        self.now = tuple(sorted(known, key=lambda each: each.id))
        if self._changed is not None and self.now != before_now:
            call_listener(self._changed, self.now)


class Replaced(ClientError):
    """
    Another client has registered an instance with the same ID.

    .. versionadded:: 1.0
    """


@renamed(is_over="is_finished")
@attrs.define(eq=False, repr=False)
class Registration:
    """
    Keeps an instance registered until it is stopped or replaced.

    ::

        new -- enter --> registered <-- found or made again -- lost
                          |     `----- when_lost() --------------^ |
                          |                                        |
                          `--- stopped, replaced ---> over <-------'

    Create one with :meth:`ServiceRegistry.register`.

    .. versionadded:: 1.0
    """

    _client: Tree
    _key: str
    instance: Instance
    _value: str
    _times: Times
    _renewed_key: RenewedKey = attrs.field(init=False)
    _why: str = attrs.field(default="the instance is not registered yet", init=False)
    is_registered: bool = attrs.field(default=False, init=False)
    """True if the instance is in the list for others, as far as can be known here."""
    _over: ClientError | None = attrs.field(default=None, init=False)
    _returning: Deferred[None] | None = attrs.field(default=None, init=False)
    _to_be_lost: Listeners[str] = attrs.field(factory=Listeners, init=False)
    _to_return: Listeners[None] = attrs.field(factory=Listeners, init=False)

    def __attrs_post_init__(self) -> None:
        self._renewed_key = self._another()

    @property
    def is_finished(self) -> bool:
        """True if the registration was stopped or replaced, and will not be renewed."""
        return self._over is not None

    def when_lost(self) -> Deferred[str]:
        """Fire with the reason as soon as the instance is not registered."""
        if not self.is_registered:
            return succeed(self._why)
        return self._to_be_lost.add()

    def when_registered(self) -> Deferred[None]:
        """
        Fire as soon as the instance is registered.

        :raises Replaced: another client has registered the same ID.
        :raises kvd.client.Closed: the registration was stopped or the client was
            closed.
        """
        if self._over is not None:
            return fail(self._over)
        if self.is_registered:
            return succeed(None)
        return self._to_return.add()

    def stop(self) -> Deferred[None]:
        """
        Unregister the instance, and fire when it is removed. Never fails.

        If no member responds, the Deferred fires after the client's
        ``release_seconds``. Canceling it does not stop the removal.
        """
        returning, self._returning = self._returning, None
        self._end(Closed("the registration was stopped"))
        if returning is not None:
            returning.cancel()
        return run_to_end(self._renewed_key.withdraw())

    async def enter(self) -> None:
        """
        Register the instance, replacing any older one with the same ID.

        :raises ClientError: an error that cannot be retried.
        :meta private:
        """
        try:
            while not await self._tried(replaces=True):
                await self._client.retries.wait()
        except CancelledError:
            self._end(Closed("the registration was canceled"))
            Deferred.fromCoroutine(self._renewed_key.withdraw())
            raise
        self._entered()

    async def _tried(self, *, replaces: bool) -> bool:
        """
        Create the key, or find it; False: that has to be tried again.

        Whatever is written depends on what was read, so nothing that arrives late can
        take the place of one that is newer.
        """
        seen = await Register(self._client, self._key).read()
        if seen.value not in {None, self._value} and not replaces:
            raise Replaced(f"another instance is registered as {self._key}")
        return await self._renewed_key.create(self._key, seen) is not None

    async def _return(self) -> None:
        """Be registered again."""
        while True:
            try:
                if await self._tried(replaces=False):
                    break
            except (Replaced, Closed) as problem:
                # This coroutine is the returning one, and must not be cancelled by itself.
                self._returning = None
                self._end(problem)
                return
            except ClientError as problem:
                # Refused today; tomorrow it may be allowed.
                self._why = str(problem)
            await self._client.retries.wait()
        self._returning = None
        self._entered()

    def _another(self) -> RenewedKey:
        client = self._client
        made = RenewedKey(client.retries, self._times, client, self._value)
        made.lost = self._lost
        # Set now, so that the key is removed even if an earlier attempt wrote it.
        made.key = self._key
        return made

    def _entered(self) -> None:
        self.is_registered = True
        self._to_return.fire(None)

    def _lost(self, why: str) -> None:
        self.is_registered, self._why = False, why
        self._renewed_key = self._another()
        self._returning = Deferred.fromCoroutine(self._return())
        self._returning.addErrback(lambda failure: failure.trap(CancelledError))
        self._to_be_lost.fire(self._why)

    def _end(self, problem: ClientError) -> None:
        if self._over is not None:
            return
        self._over, self._why, self.is_registered = problem, str(problem), False
        self._to_be_lost.fire(self._why)
        self._to_return.fire(Failure(problem))


@attrs.define(eq=False, repr=False)
class ServiceRegistry(RenewedDirectory):
    """
    A service registry that stores one expiring key for each instance.

    Guarantees:

    * A running instance stays listed. If its key expires or is deleted, it is notified
      and registered again as soon as possible. The timing of the notification is the
      same as for a :class:`Lock`.
    * A crashed instance is removed ``ttl`` seconds after its last renewal, provided
      that the cluster has a leader. An instance that stops cleanly is removed
      immediately.
    * If two instances use the same ID, the later one replaces the earlier one
      permanently. Delayed writes from the earlier instance cannot undo that.
    * Lists of instances never return to an older state, even when the client switches
      members, unless the cluster is restored from a backup.

    ::

        registry = ServiceRegistry(client, "/services")
        registration = await registry.register("web", "web-1", "http://10.0.0.1:8080")
        instances = registry.instances("web")
        await instances.start()  # instances.now

    :param path: a path that is used only by this registry.
    :param ttl: the TTL in seconds. Keys are renewed every third of it.
    :param margin_seconds: the allowance for clock skew. Defaults to a tenth of ``ttl``.
    :param instances_max: the maximum number of instances to track for one service.
    :param unique: generates unique strings.
    :raises ValueError: ``ttl`` is too short for the margin.

    .. versionadded:: 1.0
    """

    _path: str = "/services"
    _instances_max: int = attrs.field(default=10_000, kw_only=True)

    @property
    def clock(self) -> IReactorTime:
        """The client's clock."""
        return self._client.clock

    def register(
        self,
        service: str,
        instance_id: str,
        address: str,
        metadata: Mapping[str, str] | None = None,
    ) -> Deferred[Registration]:
        """
        Register an instance, retrying through failures.

        Cancel the Deferred to give up.

        :param address: a URL or a ``host:port`` pair.
        :raises ValueError: the service name, ID or address is invalid.
        :raises kvd.client.ClientError: an error that cannot be retried, such as a
            denied permission or a closed client.
        """
        key = f"{self._folder(service)}/{instance_id}"
        instance = Instance(instance_id, address, metadata or {})
        value = instance.written(self._unique())
        registration = Registration(self._client, key, instance, value, self._times)
        entered = Deferred.fromCoroutine(registration.enter())
        return entered.addCallback(lambda _: registration)

    def instances(
        self,
        service: str,
        changed: Callable[[tuple[Instance, ...]], object] | None = None,
    ) -> Instances:
        """
        Create a live list of a service's instances. Call its ``start()`` method.

        :param changed: called with the new list after each change.
        """
        return Instances(
            self._client,
            self._folder(service),
            nodes_max=self._instances_max,
            changed=changed,
        )

    def _folder(self, service: str) -> str:
        return f"{self._path}/{name_of(service)}"
