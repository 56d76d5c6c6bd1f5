"""Discovery by token: finds the founders through a discovery service."""

# Twisted leaves deferLater without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.server.discovery.failures import (
    AlreadyRegistered,
    ClusterIsFull,
    DiscoveryFailed,
    DuplicateName,
    InitialMembers,
)
from kvd.server.discovery.registry import Registration, Registry, RegistrySnapshot
from kvd.server.discovery.retries import retry_until_reachable

REREAD_DELAY_SECONDS: Final = 1.0
"""Pause before the keys are read again when a watch ended without a change."""


@attrs.define(kw_only=True, eq=False)
class TokenDiscovery:
    """
    Registers a member at a discovery service, and waits for the other founders.

    ::

        size -> read the entries -- N others --> ClusterIsFull
                   | room
                register -- id is taken --> DiscoveryFailed
                   |
                read the entries -- N, without us --> ClusterIsFull
                   |      ^
                fewer     | something changed, or a minute has passed
                   +-> watch
                   |
                   N, one of them us --> the founders

    Whenever the service cannot be reached it begins again after a pause, as often as
    that takes.

    :param url: URL of the service, for the log.
    :param member_id: our id, in hexadecimal.
    :param may_be_ours: an entry of this member's id may be its own, from an attempt that
        was cut short.
    :param before: called before anything is registered.
    :param value: ``name=url1,name=url2``: the name and URLs of this member.
    :param read: text as ``initial-cluster`` has it; a ValueError says what is wrong.
    """

    _log = Logger()

    _registry: Registry
    _clock: IReactorTime
    _url: str
    _member_id: str
    _value: str
    _parse_members: Callable[[str], InitialMembers]
    _may_be_registered: bool = False
    _before_register: Callable[[], Deferred[None]] = lambda: succeed(None)
    _registered: bool = attrs.field(default=False, init=False)
    # Index at which our entry was created, 0 when it is not known.
    _created_index: int = attrs.field(default=0, init=False)

    async def join(self) -> InitialMembers:
        """
        Register this member; returns once all founders are there. Cancelling takes
        nothing back.

        :raises ClusterIsFull: others took all places.
        :raises DiscoveryFailed: the id is taken, or what is registered is unusable.
        """
        return await retry_until_reachable(
            self._join, self._clock, f"discovery service at {self._url}"
        )

    async def observe(self) -> InitialMembers:
        """
        Wait for all founders without being one of them.

        :raises DiscoveryFailed: what is registered is unusable.
        """
        return await retry_until_reachable(
            self._observe, self._clock, f"discovery service at {self._url}"
        )

    async def _observe(self) -> InitialMembers:
        size = await self._registry.size()
        snapshot = await self._registry.entries()
        while len(snapshot.entries) < size:
            snapshot = await self._wait_for_change(snapshot, size)
        return self._parse_distinct_members(snapshot.entries[:size])

    async def _join(self) -> InitialMembers:
        size = await self._registry.size()
        snapshot = await self._registry.entries()
        if not self._registered:
            await self._register(snapshot, size)
            snapshot = await self._registry.entries()
        while True:
            members = self._members_if_complete(snapshot, size)
            if members is not None:
                return members
            snapshot = await self._wait_for_change(snapshot, size)

    async def _wait_for_change(
        self, snapshot: RegistrySnapshot, size: int
    ) -> RegistrySnapshot:
        """Wait for the next change, or for a while, and read the entries again."""
        self._log_progress(snapshot, size)
        # A member of the service that lags may not have our own entry yet.
        await self._registry.wait(max(snapshot.index + 1, self._created_index))
        now = await self._registry.entries()
        if now != snapshot:
            return now
        await deferLater(self._clock, REREAD_DELAY_SECONDS)
        return await self._registry.entries()

    async def _register(self, snapshot: RegistrySnapshot, size: int) -> None:
        own = self._own_registration(snapshot)
        if own is None:
            if len(snapshot.entries) >= size:
                raise self._cluster_full_error(snapshot, size)
            await self._before_register()
            # The answer may be lost after the entry was made: then it is there, and ours.
            is_retry, self._may_be_registered = self._may_be_registered, True
            try:
                self._created_index = await self._registry.register(
                    self._member_id, self._value
                )
            except AlreadyRegistered:
                if not is_retry:
                    raise
        elif not self._may_be_registered or own.value != self._value:
            raise AlreadyRegistered
        self._registered = True
        self._log.info(
            "registered with the discovery service {url} as {member_id}",
            url=self._url,
            member_id=self._member_id,
        )

    def _members_if_complete(
        self, snapshot: RegistrySnapshot, size: int
    ) -> InitialMembers | None:
        """The founders, if all are there; else None."""
        first = snapshot.entries[:size]
        own = self._own_registration(snapshot)
        if own in first and len(first) == size:
            return self._parse_distinct_members(first)
        if len(first) == size and (
            own is not None or self._includes_own_write(snapshot)
        ):
            raise self._cluster_full_error(snapshot, size)
        if own is None and self._created_index and self._includes_own_write(snapshot):
            raise DiscoveryFailed(
                f"discovery: this member's entry ({self._member_id}) was removed from "
                "the discovery service"
            )
        return None

    def _includes_own_write(self, snapshot: RegistrySnapshot) -> bool:
        """
        True if the service knows our entry: a member of it that lags may not have it
        yet.
        """
        return snapshot.index >= self._created_index

    def _cluster_full_error(
        self, snapshot: RegistrySnapshot, size: int
    ) -> ClusterIsFull:
        try:
            members = self._parse_entries(snapshot.entries[:size])
        except DiscoveryFailed:
            members = ()
        return ClusterIsFull(members)

    def _parse_distinct_members(
        self, entries: Sequence[Registration]
    ) -> InitialMembers:
        members = self._parse_entries(entries)
        if len(members) != len(entries):
            raise DuplicateName
        return members

    def _parse_entries(self, entries: Sequence[Registration]) -> InitialMembers:
        try:
            return self._parse_members(",".join(entry.value for entry in entries))
        except ValueError as error:
            raise DiscoveryFailed(f"discovery: invalid URL: {error}") from None

    def _own_registration(self, snapshot: RegistrySnapshot) -> Registration | None:
        own = (
            entry for entry in snapshot.entries if entry.member_id == self._member_id
        )
        return next(own, None)

    def _log_progress(self, snapshot: RegistrySnapshot, size: int) -> None:
        registered = len(snapshot.entries)
        self._log.info(
            "discovery service {url}: {there} of {size} members have registered; "
            "waiting for {missing} more",
            url=self._url,
            there=registered,
            size=size,
            missing=size - registered,
        )
