"""Checks the advertised peer URLs against ``initial-cluster``, resolving host names."""

from collections.abc import Callable
from typing import Final

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IReactorTime,
)
from twisted.internet.task import deferLater

from kvd.base.class_logger import ClassLogger
from kvd.base.gocompat.urls import UrlAddress, normalize_ip, parse_address
from kvd.base.reactor import Reactor
from kvd.bootstrap.option_checks import ResolvedUrls, peer_url_differences
from kvd.config import Config
from kvd.errors import ConfigError
from kvd.net.hosts import resolve

LOOKUP_TIMEOUT_SECONDS: Final = 30.0
"""Total timeout for resolving all host names, as in etcd."""

RETRY_SECONDS: Final = 1.0
"""Delay before retrying a host name that did not resolve, as in etcd."""

type Lookup = Callable[[str], Deferred[frozenset[str]]]


def resolve_host(reactor: Reactor, host: str) -> Deferred[frozenset[str]]:
    """Return the IP addresses of a host name. The result may be empty."""
    return resolve(reactor, host).addCallback(frozenset)


async def resolve_url(url: str, lookup: Lookup) -> frozenset[UrlAddress]:
    """Return the (scheme, IP address, port) of every address of a URL's host."""
    endpoint = parse_address(url)
    if normalize_ip(endpoint.host):
        return frozenset({endpoint})
    addresses = await lookup(endpoint.host)
    return frozenset(endpoint._replace(host=address) for address in addresses)


@attrs.define(kw_only=True, eq=False)
class PeerUrlCheck:
    """
    Checks that the advertised peer URLs match this member's ``initial-cluster`` entry.

    Host names are resolved if the URLs differ as written.
    """

    _log = ClassLogger()

    _config: Config
    _lookup: Lookup
    _clock: IReactorTime
    _deadline: float = attrs.field(default=0.0, init=False)

    async def check(self) -> None:
        """
        Compare the advertised peer URLs with this member's ``initial-cluster`` URLs.

        :raises ConfigError: they differ. The message matches etcd's.
        """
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
        """Return the addresses of a URL, or an empty set if resolution times out."""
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
    """Format the IP addresses of each URL for an error message."""
    shown = []
    for url, addresses in urls.items():
        hosts = sorted(address for _, address, _ in addresses)
        shown.append(f"{url} resolves to {', '.join(hosts) or 'no address'}")
    return "; ".join(shown)
