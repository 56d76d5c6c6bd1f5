"""DNS discovery, which finds the initial members in SRV records."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count
from typing import Final, Protocol
from urllib.parse import urlsplit

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from kvd.base.class_logger import ClassLogger
from kvd.base.gocompat.urls import normalize_ip
from kvd.bootstrap.discovery.failures import (
    DiscoveryFailed,
    InitialMembers,
    LookupFailed,
    Unreachable,
)
from kvd.bootstrap.discovery.retries import retry_until_reachable

TARGETS_MAX: Final = 100
"""Maximum number of members that the SRV records of a domain may list."""

_SCHEMES: Final = ("https", "http")
_SERVICES: Final = ("etcd-server-ssl", "etcd-server")


@attrs.frozen(order=True)
class SrvTarget:
    """The target of an SRV record. The host name has no trailing dot."""

    priority: int
    host: str
    port: int

    def url(self, scheme: str) -> str:
        """Return the target's peer URL."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{scheme}://{host}:{self.port}"


type SrvResult = Sequence[SrvTarget] | LookupFailed | Unreachable
"""The targets of a name's SRV records, or the reason why none are known."""


class DnsLookup(Protocol):
    """Looks up DNS records."""

    def look_up_srv(self, names: Sequence[str]) -> Deferred[list[SrvResult]]:
        """Look up the SRV records of several services in the same domain."""

    def look_up_addresses(self, host: str) -> Deferred[frozenset[str]]:
        """
        Look up the IP addresses of a host, in the hosts file and then in DNS.

        :raises LookupFailed: the host has no address.
        :raises Unreachable: no name server responded.
        """


async def _look_up_peers(
    records: DnsLookup, domain: str, suffix: str
) -> list[tuple[str, SrvTarget]]:
    """Return the scheme and the target of each record. See :func:`peer_urls_in_dns`."""
    services = [f"_{name}-{suffix}" if suffix else f"_{name}" for name in _SERVICES]
    results = await records.look_up_srv([f"{it}._tcp.{domain}" for it in services])
    peers, problems = [], []
    for scheme, service, result in zip(_SCHEMES, services, results, strict=True):
        if isinstance(result, Unreachable):
            raise result
        if isinstance(result, LookupFailed):
            problems.append(f"error querying DNS SRV records for {service}: {result}")
        else:
            peers += [(scheme, target) for target in result]
    if not peers:
        raise DiscoveryFailed("; ".join(problems))
    if len(peers) > TARGETS_MAX:
        raise DiscoveryFailed(
            f"the SRV records of {domain} list {len(peers)} members, but at most "
            f"{TARGETS_MAX} are allowed"
        )
    return peers


async def peer_urls_in_dns(records: DnsLookup, domain: str, suffix: str) -> list[str]:
    """
    Return the peer URLs in a domain's SRV records, without resolving or retrying.

    :param suffix: the ``discovery-srv-name`` option.
    :raises DiscoveryFailed: there are no records, or more than ``TARGETS_MAX``.
    :raises Unreachable: no name server responded.
    """
    peers = await _look_up_peers(records, domain, suffix)
    return [target.url(scheme) for scheme, target in peers]


@attrs.define(kw_only=True, eq=False)
class SrvDiscovery:
    """
    Finds the initial members in a domain's SRV records.

    Each SRV target is a member with one peer URL. This member recognizes its own target
    by address and port. The DNS does not contain member names, so the other members are
    numbered.

    The lookup is retried for as long as the name servers do not respond, because a
    partial set of records would bootstrap a different cluster.

    :param suffix: the ``discovery-srv-name`` option.
    :param name: this member's name.
    :param advertised: this member's peer URLs.
    :param parse_members: parses ``initial-cluster`` syntax, or raises ValueError.
    """

    _log = ClassLogger()

    _records: DnsLookup
    _clock: IReactorTime
    _domain: str
    _suffix: str
    _name: str
    _advertised: Sequence[str]
    _parse_members: Callable[[str], InitialMembers]
    # Set if the name servers did not respond to the address lookup of a target.
    _last_lookup_error: Unreachable | None = attrs.field(default=None, init=False)

    async def join(self) -> InitialMembers:
        """
        Return the initial members, which must include this member.

        :raises DiscoveryFailed: there are no SRV records, or none is for this member.
        """
        return await retry_until_reachable(
            self._join, self._clock, f"DNS records of {self._domain}"
        )

    async def find_members(self) -> InitialMembers:
        """
        Return the initial members, for a process that is not one of them.

        :raises DiscoveryFailed: there are no SRV records.
        """
        return await retry_until_reachable(
            partial(self._look_up_members, {}),
            self._clock,
            f"DNS records of {self._domain}",
        )

    async def _join(self) -> InitialMembers:
        members = await self._look_up_members(await self._own_addresses())
        if self._name in dict(members):
            return members
        # This member was not found, but an address lookup got no response. That SRV
        # target may be this member, so raise a retryable error.
        if self._last_lookup_error is not None:
            raise self._last_lookup_error
        raise DiscoveryFailed(
            f'cannot find local etcd member "{self._name}" in SRV records'
        )

    async def _look_up_members(self, own: dict[tuple[str, int], str]) -> InitialMembers:
        self._last_lookup_error = None
        specs: list[str] = []
        numbers = (str(n) for n in count() if str(n) != self._name)
        peers = await _look_up_peers(self._records, self._domain, self._suffix)
        for scheme, target in peers:
            specs.append(
                await self._initial_cluster_entry(target, scheme, own, numbers)
            )
            self._log.info(
                "found member {member} in the DNS SRV records", member=specs[-1]
            )
        try:
            return self._parse_members(",".join(specs))
        except ValueError as error:
            raise DiscoveryFailed(
                f"invalid member list in the SRV records of {self._domain}: {error}"
            ) from None

    async def _initial_cluster_entry(
        self,
        target: SrvTarget,
        scheme: str,
        own: dict[tuple[str, int], str],
        numbers: Iterator[str],
    ) -> str:
        """
        Return ``name=url`` for an SRV target, as in ``initial-cluster``.

        A target that does not resolve still counts as a member, because its host may
        not be up yet. Omitting it would bootstrap a different cluster than the peers
        do.
        """
        url = target.url(scheme)
        try:
            addresses = await self._resolve_host(target.host, is_absolute=True)
        except LookupFailed as error:
            self._log.warn(
                "cannot resolve SRV target {host}: {error}",
                host=target.host,
                error=error,
            )
            addresses = frozenset()
        except Unreachable as error:
            self._log.warn("{error}", error=error)
            self._last_lookup_error = error
            addresses = frozenset()
        endpoints = ((address, target.port) for address in addresses)
        own_urls = [own[endpoint] for endpoint in endpoints if endpoint in own]
        if own_urls and urlsplit(own_urls[0]).scheme != scheme:
            raise DiscoveryFailed(
                f"bootstrap at {url} from DNS has scheme mismatch with expected peer "
                f"{own_urls[0]}"
            )
        return f"{self._name if own_urls else next(numbers)}={url}"

    async def _own_addresses(self) -> dict[tuple[str, int], str]:
        own: dict[tuple[str, int], str] = {}
        for url in self._advertised:
            parts = urlsplit(url)
            try:
                addresses = await self._resolve_host(parts.hostname or "")
            except LookupFailed as error:
                raise DiscoveryFailed(
                    f"initial-advertise-peer-urls: {url}: cannot resolve "
                    f"{parts.hostname}: {error}"
                ) from None
            own |= {(address, parts.port or 0): url for address in addresses}
        return own

    async def _resolve_host(
        self, host: str, *, is_absolute: bool = False
    ) -> frozenset[str]:
        address = normalize_ip(host)
        if address:
            return frozenset({address})
        return await self._records.look_up_addresses(
            f"{host}." if is_absolute else host
        )
