"""
Finds client URLs by the DNS SRV records ``_etcd-client._tcp`` and
``_etcd-client-ssl._tcp``.
"""

from typing import Final

from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.interfaces import IReactorTime

from kvd.bootstrap.discovery.dns_client import DnsClient
from kvd.bootstrap.discovery.failures import LookupFailed, Unreachable
from kvd.bootstrap.discovery.srv import DnsLookup
from kvd.cli.kvctl.connection.library import background_reactor, run_coroutine
from kvd.cli.kvctl.errors import CommandError

TARGETS_MAX: Final = 1000
TOTAL_SECONDS: Final = 12.0
"""Timeout for the SRV lookup, including all names, name servers and retries."""

_SCHEMES: Final = ("https", "http")
_KINDS: Final = ("-ssl", "")


def client_urls(domain: str, service: str) -> list[str]:
    """Run :func:`look_up_client_urls` with the system's name servers."""
    reactor = background_reactor()
    return run_coroutine(
        look_up_client_urls(DnsClient(reactor), reactor, domain, service)
    )


async def look_up_client_urls(
    records: DnsLookup, clock: IReactorTime, domain: str, service: str = ""
) -> list[str]:
    """
    Look up the client URLs in a domain's SRV records, with https URLs first.

    :param service: suffix of the record names, for a domain with several clusters.
    :raises CommandError: if there are no records of either kind.
    """
    suffix = f"-{service}" if service else ""
    names = [f"_etcd-client{kind}{suffix}._tcp.{domain}" for kind in _KINDS]
    try:
        results = await records.look_up_srv(names).addTimeout(TOTAL_SECONDS, clock)
    except DeferredTimeout:
        results = [Unreachable(f"no response within {TOTAL_SECONDS:g} s")] * len(names)
    urls = []
    problems = []
    for scheme, name, result in zip(_SCHEMES, names, results, strict=True):
        if isinstance(result, LookupFailed | Unreachable):
            problems.append(f"  {name}: {result}")
        else:
            urls += [f"{scheme}://{it.host}.:{it.port}" for it in result[:TARGETS_MAX]]
    if not urls:
        raise CommandError("\n".join(["cannot find the endpoints in DNS", *problems]))
    return urls
