"""Discovery by DNS: finds the founders by SRV records."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count
from typing import Final, Protocol
from urllib.parse import urlsplit

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvd.base.gocompat.urls import normalize_ip
from kvd.server.discovery.failures import (
    DiscoveryFailed,
    InitialMembers,
    LookupFailed,
    Unreachable,
)
from kvd.server.discovery.retries import retry_until_reachable

TARGETS_MAX: Final = 100
"""Members that a domain may name."""

_SERVICE_NAMES: Final = (("https", "etcd-server-ssl"), ("http", "etcd-server"))


@attrs.frozen(order=True)
class SrvTarget:
    """The target of an SRV record; the host without its last dot."""

    priority: int
    host: str
    port: int


class DnsLookup(Protocol):
    """Looks up DNS records."""

    def targets(self, name: str) -> Deferred[Sequence[SrvTarget]]:
        """
        Look up the SRV records of a name.

        :raises LookupFailed: none.
        :raises Unreachable: no name server could tell.
        """

    def addresses(self, host: str) -> Deferred[frozenset[str]]:
        """
        Look up the addresses of a host.

        :raises LookupFailed: none.
        :raises Unreachable: no name server could tell.
        """


@attrs.define(kw_only=True, eq=False)
class SrvDiscovery:
    """
    Finds the founders by a domain's SRV records.

    Each target is a member of one URL. This member is found among them by its address
    and port; the names of the others are not in the DNS, so they get numbers.

    While the name servers do not answer it begins again after a pause, as often as that
    takes: half of the records would found another cluster than all of them.

    :param suffix: ``discovery-srv-name``.
    :param name: this member's name.
    :param advertised: its peer URLs.
    :param read: text as ``initial-cluster`` has it; a ValueError says what is wrong.
    """

    _log = Logger()

    _records: DnsLookup
    _clock: IReactorTime
    _domain: str
    _suffix: str
    _name: str
    _advertised: Sequence[str]
    _parse_members: Callable[[str], InitialMembers]
    # The latest question about a target that no name server answered.
    _last_lookup_error: Unreachable | None = attrs.field(default=None, init=False)

    async def join(self) -> InitialMembers:
        """
        Find the founders, this member among them.

        :raises DiscoveryFailed: there are none, or this one is not among them.
        """
        return await retry_until_reachable(
            self._join, self._clock, f"DNS records of {self._domain}"
        )

    async def observe(self) -> InitialMembers:
        """
        Find the founders for a member or proxy that is none of them.

        :raises DiscoveryFailed: there are none.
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
        if self._last_lookup_error is not None:  # this member may be behind that name
            raise self._last_lookup_error
        raise DiscoveryFailed(
            f'cannot find local etcd member "{self._name}" in SRV records'
        )

    async def _look_up_members(self, own: dict[tuple[str, int], str]) -> InitialMembers:
        self._last_lookup_error = None
        specs: list[str] = []
        problems = []
        numbers = (str(n) for n in count() if str(n) != self._name)
        for scheme, service in _SERVICE_NAMES:
            if self._suffix:
                service += f"-{self._suffix}"  # noqa: PLW2901 -- with its suffix
            try:
                targets = await self._records.targets(f"_{service}._tcp.{self._domain}")
            except LookupFailed as error:
                problems.append(
                    f"error querying DNS SRV records for _{service}: {error}"
                )
                continue
            named = len(specs) + len(targets)
            if named > TARGETS_MAX:  # to look them up would take hours
                raise DiscoveryFailed(
                    f"the SRV records of {self._domain} list {named} members, but at "
                    f"most {TARGETS_MAX} are allowed"
                )
            for target in targets:
                specs.append(await self._member_spec(target, scheme, own, numbers))
                self._log.info(
                    "found member {piece} in the DNS SRV records", piece=specs[-1]
                )
        if not specs:
            raise DiscoveryFailed("; ".join(problems))
        try:
            return self._parse_members(",".join(specs))
        except ValueError as error:
            raise DiscoveryFailed(
                f"invalid member list in the SRV records of {self._domain}: {error}"
            ) from None

    async def _member_spec(
        self,
        target: SrvTarget,
        scheme: str,
        own: dict[tuple[str, int], str],
        numbers: Iterator[str],
    ) -> str:
        """
        One member in the syntax of ``initial-cluster``.

        A target without address is a member all the same: its host may only not be up
        yet, and a founder that left it out would found another cluster than the others.
        """
        host = f"[{target.host}]" if ":" in target.host else target.host
        url = f"{scheme}://{host}:{target.port}"
        try:
            addresses = await self._addresses(target.host)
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
        own_urls = [
            own[address, target.port]
            for address in addresses
            if (address, target.port) in own
        ]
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
                addresses = await self._addresses(parts.hostname or "")
            except LookupFailed as error:
                raise DiscoveryFailed(
                    f"initial-advertise-peer-urls: {url}: cannot resolve "
                    f"{parts.hostname}: {error}"
                ) from None
            own |= {(address, parts.port or 0): url for address in addresses}
        return own

    async def _addresses(self, host: str) -> frozenset[str]:
        address = normalize_ip(host)
        if address:
            return frozenset({address})
        return await self._records.addresses(host)
