"""
A blocking DNS resolver that treats ``resolv.conf`` as Go, and therefore etcd, does.

dnspython reads the file, exchanges the messages and follows aliases. Its own search
ends at the first name that exists without the wanted records, or whose servers fail,
so a wildcard or a broken domain in the search list would hide all later ones. This
module therefore chooses the names and the servers.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from io import StringIO
from pathlib import Path
from typing import Final

import dns.flags
import dns.inet
import dns.name
import dns.resolver
from dns.exception import DNSException
from dns.nameserver import Do53Nameserver, Nameserver
from dns.rdata import Rdata
from dns.rdatatype import RdataType

from kvd.bootstrap.discovery.failures import LookupFailed, Unreachable

QUERY_TIMEOUTS_SECONDS: Final = (1, 3, 6)
"""The timeout for each name server, in the successive attempts at one query."""

_PORT: Final = 53
_LOCAL_SERVERS: Final = ("127.0.0.1", "::1")

type Records = list[Rdata] | LookupFailed | Unreachable
"""The records that one query has found, or the reason why there are none."""


class Resolver:
    """
    Performs one lookup, with the current content of ``resolv.conf``.

    :param servers: the address and port of each name server, in place of the file's.
    :param name_server: makes the connection to a name server.
    :raises LookupFailed: the file's search list is invalid.
    """

    def __init__(
        self,
        resolv_conf: Path,
        servers: Sequence[tuple[str, int]] = (),
        name_server: Callable[[str, int], Nameserver] = Do53Nameserver,
    ) -> None:
        self._library = _read_resolv_conf(resolv_conf)
        listed = [(str(address), _PORT) for address in self._library.nameservers]
        self._servers = [name_server(*server) for server in servers or listed]

    def search(self, queries: Sequence[tuple[str, RdataType]]) -> list[Records]:
        """
        Return the results of several queries, all from one domain of the search list.

        That domain is the first in which any query finds records. The results therefore
        never mix two clusters, and are not in doubt because another domain is broken.

        :param queries: names with the same number of dots, and their record types.
        """
        try:
            names = [dns.name.from_text(name, origin=None) for name, _ in queries]
        except DNSException, UnicodeError:
            return [LookupFailed("not a valid domain name") for _ in queries]
        failures: list[Records] = []
        for domain in self._search_list(names[0]):
            results = [
                self._query(name, domain, record_type)
                for name, (_, record_type) in zip(names, queries, strict=True)
            ]
            if any(isinstance(result, list) for result in results):
                return results
            # The records may exist in a domain whose servers did not respond.
            if not any(isinstance(failure, Unreachable) for failure in failures):
                failures = results
        return failures

    def _search_list(self, name: dns.name.Name) -> list[dns.name.Name]:
        """Return the domains to append to a name, in order. See resolv.conf(5)."""
        library, root = self._library, dns.name.root
        if name.is_absolute():
            return [root]
        domains = library.search or [library.domain]
        ndots = 1 if library.ndots is None else library.ndots
        is_qualified = len(name.labels) > ndots
        ordered = [root, *domains] if is_qualified else [*domains, root]
        return list(dict.fromkeys(ordered))

    def _query(
        self, name: dns.name.Name, domain: dns.name.Name, record_type: RdataType
    ) -> Records:
        """Query each name server in turn, until one gives a definite response."""
        try:
            name = name.derelativize(domain)
        except dns.name.NameTooLong:
            return LookupFailed("the name does not exist in DNS")
        problems = {}
        for seconds in QUERY_TIMEOUTS_SECONDS:
            for server in list(self._servers):
                try:
                    return self._query_server(server, name, record_type, seconds)
                except Unreachable as error:
                    problems[server] = f"{server.answer_nameserver()}: {error}"
                    # Spare the remaining queries of this lookup the same wait.
                    self._servers.remove(server)
                    self._servers.append(server)
        reasons = ", ".join(problems.values())
        return Unreachable(f"DNS lookup of {name} failed ({reasons})")

    def _query_server(
        self,
        server: Nameserver,
        name: dns.name.Name,
        record_type: RdataType,
        seconds: float,
    ) -> list[Rdata] | LookupFailed:
        """:raises Unreachable: the server failed, so another may know better."""
        library = self._library
        library.nameservers, library.timeout = [server], seconds
        try:
            answer = library.resolve(
                name, record_type, raise_on_no_answer=False, lifetime=seconds
            )
        except dns.resolver.NXDOMAIN, dns.resolver.YXDOMAIN:
            return LookupFailed("the name does not exist in DNS")
        except dns.resolver.LifetimeTimeout:
            raise Unreachable("no response") from None
        except dns.resolver.NoNameservers as error:
            *_, reason, _ = error.kwargs["errors"][-1]
            raise Unreachable(str(reason)) from None
        if answer.rrset:
            return list(answer.rrset)
        if not answer.response.flags & (dns.flags.AA | dns.flags.RA):
            raise Unreachable("neither authoritative nor recursive")
        return LookupFailed(f"the DNS lookup found no {record_type.name} records")


def _read_resolv_conf(path: Path) -> dns.resolver.Resolver:
    """Read the file. As in the C library, it and its name servers are optional."""
    lines = []
    with suppress(OSError):
        lines = path.read_text(encoding="utf-8", errors="replace").splitlines()
    library = dns.resolver.Resolver(configure=False)
    try:
        library.read_resolv_conf(StringIO("\n".join(filter(_is_usable, lines))))
    except dns.resolver.NoResolverConfiguration:
        library.nameservers = _LOCAL_SERVERS
    except DNSException as error:
        raise LookupFailed(f"{path} has an invalid domain: {error}") from None
    return library


def _is_usable(line: str) -> bool:
    """Return False for a name server without an address, which dnspython rejects."""
    match line.split():
        case ["nameserver", address, *_]:
            return dns.inet.is_address(address)
    return True
