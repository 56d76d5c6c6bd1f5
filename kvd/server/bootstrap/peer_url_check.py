"""
Compares a member's advertised peer URLs with its own in ``initial-cluster``, looking up
names.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IAddress,
    IHostResolution,
    IReactorTime,
    IResolutionReceiver,
)
from twisted.internet.task import deferLater
from twisted.logger import Logger
from zope.interface import implementer

from kvd.base.gocompat.urls import UrlAddress, normalize_ip, parse_address
from kvd.base.reactor import Reactor
from kvd.config import Config
from kvd.errors import ConfigError
from kvd.server.options.checks import ResolvedUrls, peer_url_differences

LOOKUP_TIMEOUT_SECONDS: Final = 30.0
"""Time limit for looking up all names together, as in etcd."""

RETRY_SECONDS: Final = 1.0
"""Pause before a name without an address is looked up again, as in etcd."""

Lookup = Callable[[str], Deferred[frozenset[str]]]


@implementer(IResolutionReceiver)
class _AddressCollector:
    """
    Collects the addresses of one name.

    :ivar done: fires with all of them, none for a name that is not known.
    """

    def __init__(self) -> None:
        self.done: Deferred[frozenset[str]] = Deferred()
        self._found: set[str] = set()

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Nothing: a lookup in a thread cannot be taken back."""

    def addressResolved(self, address: IAddress) -> None:
        if isinstance(address, IPv4Address | IPv6Address):
            self._found.add(address.host)

    def resolutionComplete(self) -> None:
        if not self.done.called:
            self.done.callback(frozenset(self._found))


def resolve_host(reactor: Reactor, host: str) -> Deferred[frozenset[str]]:
    """
    Look up all addresses of a name, in a thread of the reactor's; none if there are
    none.
    """
    receiver = _AddressCollector()
    reactor.nameResolver.resolveHostName(receiver, host)
    return receiver.done


async def resolve_url(url: str, lookup: Lookup) -> frozenset[UrlAddress]:
    """Find all places to which a URL leads, one for each address of its host."""
    place = parse_address(url)
    if normalize_ip(place.host):
        return frozenset({place})
    addresses = await lookup(place.host)
    return frozenset(place._replace(host=address) for address in addresses)


@attrs.define(kw_only=True, eq=False)
class PeerUrlCheck:
    """
    Compares the advertised peer URLs with those that ``initial-cluster`` has for this member,
    where they are written in different ways and names have to be looked up.
    """

    _log = Logger()

    _config: Config
    _lookup: Lookup
    _clock: IReactorTime
    _deadline: float = attrs.field(default=0.0, init=False)

    async def check(self) -> None:
        """:raises ConfigError: a difference, in etcd's words."""
        config = self._config
        own = dict(config.initial_cluster).get(config.name, ())
        advertised = config.initial_advertise_peer_urls
        if sorted(own) == sorted(advertised):
            return
        self._deadline = self._clock.seconds() + LOOKUP_TIMEOUT_SECONDS
        listed_addresses = {url: await self._resolve_with_retries(url) for url in own}
        advertised_addresses = {
            url: await self._resolve_with_retries(url) for url in advertised
        }
        found = peer_url_differences(
            config.name, listed_addresses, advertised_addresses
        )
        for option, difference, urls in found:
            raise ConfigError(f"{option}: {difference} ({_describe_addresses(urls)})")

    async def _resolve_with_retries(self, url: str) -> frozenset[UrlAddress]:
        """The addresses of a URL, none if its name cannot be resolved in time."""
        while True:
            addresses = await resolve_url(url, self._lookup)
            if addresses:
                return addresses
            if self._clock.seconds() + RETRY_SECONDS > self._deadline:
                return frozenset()
            self._log.warn(
                "cannot resolve host {host} of peer URL {url}; retrying in "
                "{seconds:g} s",
                host=parse_address(url).host,
                url=url,
                seconds=RETRY_SECONDS,
            )
            await deferLater(self._clock, RETRY_SECONDS)


def _describe_addresses(urls: ResolvedUrls) -> str:
    """List the addresses of each name, for the log."""
    shown = []
    for url, addresses in urls.items():
        hosts = sorted(address for _, address, _ in addresses)
        shown.append(f"{url} resolves to {', '.join(hosts) or 'no address'}")
    return "; ".join(shown)
