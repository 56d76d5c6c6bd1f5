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
from kvd.deprecation import renamed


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
    One instance of a service: its id, address and data.

    :ivar id: its own among all of that name.
    :ivar address: host and port, or a URL, as its readers expect.
    :ivar metadata: more about it: a zone, a version, a weight.
    :raises ValueError: what cannot be a key, an address, or metadata.

    .. versionadded:: 1.0
    """

    id: str = attrs.field(converter=name_of)
    address: str = attrs.field(validator=_is_address)
    metadata: Mapping[str, str] = attrs.field(factory=dict, converter=_texts)

    def written(self, session: str) -> str:
        """The value of its key; the session makes it this registration's own."""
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
    The list of all instances that are registered under one name; it keeps itself up to
    date.

    It is the list as of one index after another; none is skipped unless history was
    lost, then it is the present one. A dead instance is on it until its time to live is
    over. While the cluster cannot be reached the list stays as it was, and
    ``age_seconds`` is the time since it was known to be up to date.

    :param changed: called with the new list if it differs from the last one; what it
        raises is logged.
    :ivar now: instances, sorted by id; empty before the first list is known.
    :ivar index: index of the newest change that the list has; at first, 0.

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
        """Keys in the directory that were not written by a registration."""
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
    Another client has registered under the same id.

    .. versionadded:: 1.0
    """


@renamed(is_over="is_finished")
@attrs.define(eq=False, repr=False)
class Registration:
    """
    The registration of an instance, until it is stopped or replaced.

    ::

        new -- enter --> registered <-- found or made again -- lost
                          |     `----- when_lost() --------------^ |
                          |                                        |
                          `--- stopped, replaced ---> over <-------'

    Made by :meth:`ServiceRegistry.register`; :class:`ServiceRegistry` has the
    guarantees.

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
        """True if it was stopped or replaced, and will not be registered again."""
        return self._over is not None

    def when_lost(self) -> Deferred[str]:
        """Fires with the reason when the instance is not registered, or no longer."""
        if not self.is_registered:
            return succeed(self._why)
        return self._to_be_lost.add()

    def when_registered(self) -> Deferred[None]:
        """
        Fires once the instance is registered, or is so again.

        :raises Replaced: another client has registered its id.
        :raises Closed: it was stopped, or the client was closed.
        """
        if self._over is not None:
            return fail(self._over)
        if self.is_registered:
            return succeed(None)
        return self._to_return.add()

    def stop(self) -> Deferred[None]:
        """
        Remove the instance from the list; fires when that is done. Never fails.

        If no member responds it fires after the client's ``release_seconds``. Cancelling
        it does not stop the removal.
        """
        returning, self._returning = self._returning, None
        self._end(Closed("the registration was stopped"))
        if returning is not None:
            returning.cancel()
        return run_to_end(self._renewed_key.withdraw())

    async def enter(self) -> None:
        """
        Register the instance; an older one with this id is replaced.

        :raises ClientError: what waiting does not help against.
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
    The registry of services: a directory for each, in which each instance has a key.

    Guarantees:

    * A registered instance that runs is in the list. If its key is lost (no member
      could be reached for ``ttl`` seconds, or the key was removed) it is told so, and
      registered again as soon as possible. It is told ``margin_seconds`` before clients
      can miss it, as long as the members' clocks differ by less than that; if its key
      was removed, at the next refresh, after a third of ``ttl`` at the latest.
    * An instance that dies leaves the list ``ttl`` seconds after its last refresh, as
      soon as there is a leader to remove it; one that stops leaves at once.
    * Of two with one id the one that registered later is in the list, and the other one
      is told that it was replaced and does not come back. Writes of an older one that
      arrive late never replace a newer one.
    * Every list converges: it is the directory as of one index after another, whichever
      members answer. It says how old it is when it cannot be kept up to date.

    ::

        registry = ServiceRegistry(client, "/services")
        registration = await registry.register("web", "web-1", "http://10.0.0.1:8080")
        instances = registry.instances("web")
        await instances.start()  # instances.now

    :param path: a directory of the registry's own.
    :param ttl: seconds; a third of it passes between two refreshes.
    :param margin_seconds: None: a tenth of ``ttl``.
    :param instances_max: maximum number for one service; a longer list is not followed.
    :param unique: makes unique texts.
    :raises ValueError: times that leave nothing to hold.

    .. versionadded:: 1.0
    """

    _path: str = "/services"
    _instances_max: int = attrs.field(default=10_000, kw_only=True)

    @property
    def clock(self) -> IReactorTime:
        """The clock of the client."""
        return self._client.clock

    def register(
        self,
        service: str,
        instance_id: str,
        address: str,
        metadata: Mapping[str, str] | None = None,
    ) -> Deferred[Registration]:
        """
        Register an instance; fires when it is registered, through failures of members
        too.

        Cancelling gives it up.

        :param address: host and port, or a URL.
        :raises ValueError: what cannot be a key or an address.
        :raises ClientError: what waiting does not help against: a :class:`KeysError`,
            :class:`LimitExceeded`, :class:`Closed`.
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
        The list of a service's instances; it follows them once it is started.

        :param changed: called with each list that differs from the one before.
        """
        return Instances(
            self._client,
            self._folder(service),
            nodes_max=self._instances_max,
            changed=changed,
        )

    def _folder(self, service: str) -> str:
        return f"{self._path}/{name_of(service)}"
