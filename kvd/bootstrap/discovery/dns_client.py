"""DNS client: looks up SRV and address records through ``twisted.names``."""

# Relax mypy, because twisted.names has almost no type annotations.
# mypy: allow-untyped-calls

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.error import ConnectError
from twisted.names import dns
from twisted.names.client import Resolver
from twisted.names.common import ResolverBase
from twisted.names.error import DNSNameError, DNSServerError, DomainError, ResolverError
from twisted.names.hosts import Resolver as HostsResolver

from kvd.base.reactor import Reactor
from kvd.bootstrap.discovery.failures import LookupFailed, Unreachable
from kvd.bootstrap.discovery.srv import SrvTarget

QUERY_TIMEOUTS_SECONDS: Final = (1, 3, 6)
"""Timeouts of the successive attempts for each DNS query."""

_RESOLV_CONF: Final = "/etc/resolv.conf"
_HOSTS: Final = b"/etc/hosts"
_FAMILIES: Final = {dns.A: socket.AF_INET, dns.AAAA: socket.AF_INET6}

Payload = Any  # twisted.names has no type annotations for DNS record payloads.
DnsSections = tuple[list[dns.RRHeader], list[dns.RRHeader], list[dns.RRHeader]]


class OneShotResolver(Resolver):
    """A resolver that reads resolv.conf once, and so leaves no timer in the reactor."""

    def maybeParseConfig(self) -> None:
        if self.resolv is not None:
            lines: list[bytes] = []
            with suppress(FileNotFoundError):
                lines = Path(self.resolv).read_bytes().splitlines()
            self.parseConfig(lines)


@attrs.frozen(eq=False)
class DnsClient:
    """
    Implements :class:`kvd.bootstrap.discovery.srv.DnsLookup` with ``twisted.names``.

    Host names are looked up in the hosts file first.

    :param servers: the address and port of each name server. If empty, those in
        ``/etc/resolv.conf`` are used.
    :param resolver: a factory that takes the arguments of Twisted's ``Resolver``.
    :param hosts: the path of the hosts file.
    """

    _reactor: Reactor
    _servers: Sequence[tuple[str, int]] = ()
    _resolver: Callable[..., ResolverBase] = OneShotResolver
    _hosts: bytes = _HOSTS

    def look_up_srv(self, name: str) -> Deferred[Sequence[SrvTarget]]:
        return Deferred.fromCoroutine(self._query_srv(name))

    def look_up_addresses(self, host: str) -> Deferred[frozenset[str]]:
        return Deferred.fromCoroutine(self._resolve_host(host))

    async def _query_srv(self, name: str) -> Sequence[SrvTarget]:
        answers = await _await_records(name, self._make_resolver().lookupService(name))
        payloads: list[Payload] = [
            record.payload for record in answers if record.type == dns.SRV
        ]
        targets = []
        for payload in payloads:
            host = payload.target.name.decode("ascii", "backslashreplace").rstrip(".")
            targets.append(SrvTarget(payload.priority, host, payload.port))
        found = sorted(target for target in targets if target.host)
        if not found:
            raise LookupFailed("the DNS lookup found no SRV records")
        return found

    async def _resolve_host(self, host: str) -> frozenset[str]:
        with suppress(LookupFailed):
            return await _query_addresses(HostsResolver(self._hosts), host)
        return await _query_addresses(self._make_resolver(), host)

    def _make_resolver(self) -> ResolverBase:
        """Make a resolver for one lookup, so that it sees the current resolv.conf."""
        return self._resolver(
            resolv=None if self._servers else _RESOLV_CONF,
            servers=list(self._servers),
            timeout=QUERY_TIMEOUTS_SECONDS,
            reactor=self._reactor,
        )


async def _query_addresses(resolver: ResolverBase, host: str) -> frozenset[str]:
    """Look up the IPv4 and IPv6 addresses of a host."""
    found: list[dns.RRHeader] = []
    problem: LookupFailed | Unreachable = LookupFailed(
        "the DNS lookup found no IP address"
    )
    for lookup in (resolver.lookupAddress, resolver.lookupIPV6Address):
        try:
            found += await _await_records(host, lookup(host))
        except Unreachable as error:
            problem = error
        except LookupFailed as error:
            if not isinstance(problem, Unreachable):
                problem = error
    payloads: list[tuple[int, Payload]] = [
        (_FAMILIES[record.type], record.payload)
        for record in found
        if record.type in _FAMILIES
    ]
    addresses = frozenset(
        socket.inet_ntop(family, payload.address) for family, payload in payloads
    )
    if not addresses:
        raise problem
    return addresses


async def _await_records(
    name: str, lookup: Deferred[DnsSections]
) -> list[dns.RRHeader]:
    try:
        answers, _, _ = await lookup
    except DNSNameError:
        raise LookupFailed("the name does not exist in DNS") from None
    # A name server responds with SERVFAIL if it cannot reach its upstream servers.
    # ConnectError comes from the TCP fallback for responses too large for UDP.
    except (DeferredTimeout, DNSServerError, ConnectError, OSError) as error:
        raise Unreachable(
            f"DNS lookup of {name} failed: {type(error).__name__}"
        ) from None
    except (DomainError, ResolverError) as error:
        raise LookupFailed(f"DNS lookup failed: {type(error).__name__}") from None
    return answers
