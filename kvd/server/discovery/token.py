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
    Founders,
)
from kvd.server.discovery.registry import Entries, Entry, Registry
from kvd.server.discovery.retries import until_reached

AGAIN_SECONDS: Final = 1.0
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
    _read: Callable[[str], Founders]
    _may_be_ours: bool = False
    _before: Callable[[], Deferred[None]] = lambda: succeed(None)
    _registered: bool = attrs.field(default=False, init=False)
    # Index at which our entry was created, 0 when it is not known.
    _created_index: int = attrs.field(default=0, init=False)

    async def join(self) -> Founders:
        """
        Register this member; returns once all founders are there. Cancelling takes
        nothing back.

        :raises ClusterIsFull: others took all places.
        :raises DiscoveryFailed: the id is taken, or what is registered is unusable.
        """
        return await until_reached(
            self._join, self._clock, f"discovery service at {self._url}"
        )

    async def observe(self) -> Founders:
        """
        Wait for all founders without being one of them.

        :raises DiscoveryFailed: what is registered is unusable.
        """
        return await until_reached(
            self._observe, self._clock, f"discovery service at {self._url}"
        )

    async def _observe(self) -> Founders:
        size = await self._registry.size()
        found = await self._registry.entries()
        while len(found.entries) < size:
            found = await self._changed(found, size)
        return self._distinct(found.entries[:size])

    async def _join(self) -> Founders:
        size = await self._registry.size()
        found = await self._registry.entries()
        if not self._registered:
            await self._register(found, size)
            found = await self._registry.entries()
        while True:
            founders = self._complete(found, size)
            if founders is not None:
                return founders
            found = await self._changed(found, size)

    async def _changed(self, found: Entries, size: int) -> Entries:
        """Wait for the next change, or for a while, and read the entries again."""
        self._log_progress(found, size)
        # A member of the service that lags may not have our own entry yet.
        await self._registry.wait(max(found.index + 1, self._created_index))
        now = await self._registry.entries()
        if now != found:
            return now
        await deferLater(self._clock, AGAIN_SECONDS)
        return await self._registry.entries()

    async def _register(self, found: Entries, size: int) -> None:
        own = self._own(found)
        if own is None:
            if len(found.entries) >= size:
                raise self._full(found, size)
            await self._before()
            # The answer may be lost after the entry was made: then it is there, and ours.
            ours_if_taken, self._may_be_ours = self._may_be_ours, True
            try:
                self._created_index = await self._registry.register(
                    self._member_id, self._value
                )
            except AlreadyRegistered:
                if not ours_if_taken:
                    raise
        elif not self._may_be_ours or own.value != self._value:
            raise AlreadyRegistered
        self._registered = True
        self._log.info(
            "registered with the discovery service {url} as {member_id}",
            url=self._url,
            member_id=self._member_id,
        )

    def _complete(self, found: Entries, size: int) -> Founders | None:
        """The founders, if all are there; else None."""
        first = found.entries[:size]
        own = self._own(found)
        if own in first and len(first) == size:
            return self._distinct(first)
        if len(first) == size and (own is not None or self._is_current(found)):
            raise self._full(found, size)
        if own is None and self._created_index and self._is_current(found):
            raise DiscoveryFailed(
                f"discovery: this member's entry ({self._member_id}) was removed from "
                "the discovery service"
            )
        return None

    def _is_current(self, found: Entries) -> bool:
        """
        True if the service knows our entry: a member of it that lags may not have it
        yet.
        """
        return found.index >= self._created_index

    def _full(self, found: Entries, size: int) -> ClusterIsFull:
        try:
            founders = self._founders(found.entries[:size])
        except DiscoveryFailed:
            founders = ()
        return ClusterIsFull(founders)

    def _distinct(self, entries: Sequence[Entry]) -> Founders:
        founders = self._founders(entries)
        if len(founders) != len(entries):
            raise DuplicateName
        return founders

    def _founders(self, entries: Sequence[Entry]) -> Founders:
        try:
            return self._read(",".join(entry.value for entry in entries))
        except ValueError as error:
            raise DiscoveryFailed(f"discovery: invalid URL: {error}") from None

    def _own(self, found: Entries) -> Entry | None:
        own = (each for each in found.entries if each.member_id == self._member_id)
        return next(own, None)

    def _log_progress(self, found: Entries, size: int) -> None:
        there = len(found.entries)
        self._log.info(
            "discovery service {url}: {there} of {size} members have registered; "
            "waiting for {missing} more",
            url=self._url,
            there=there,
            size=size,
            missing=size - there,
        )
