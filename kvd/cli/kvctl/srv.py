"""
Finds client URLs by the DNS SRV records ``_etcd-client._tcp`` and
``_etcd-client-ssl._tcp``.
"""

from __future__ import annotations

from typing import Final

from dns.exception import DNSException
from dns.resolver import Resolver

from kvd.cli.kvctl.errors import CommandError

TARGETS_MAX: Final = 1000
TOTAL_SECONDS: Final = 6.0
"""Timeout for one SRV lookup, including all name servers and retries."""

_KINDS: Final = (("https", "-ssl"), ("http", ""))


def client_urls(
    domain: str, service: str = "", resolver: Resolver | None = None
) -> list[str]:
    """
    Look up the client URLs in a domain's SRV records, with https URLs first.

    :param service: suffix of the record names, for a domain with several clusters.
    :param resolver: defaults to the system's DNS configuration.
    :raises CommandError: if there are no records of either kind.
    """
    urls = []
    problems = []
    for scheme, kind in _KINDS:
        suffix = f"-{service}" if service else ""
        name = f"_etcd-client{kind}{suffix}._tcp.{domain.rstrip('.')}"
        try:
            records = (resolver or Resolver()).resolve(
                name, "SRV", lifetime=TOTAL_SECONDS
            )
        except (DNSException, ValueError) as problem:
            problems.append(f"{name}: {problem}")
            continue
        offered = [record for record in records if str(record.target) != "."]
        for record in offered[:TARGETS_MAX]:
            host = record.target.to_text(omit_final_dot=True)
            urls.append(f"{scheme}://{host}.:{record.port}")
    if not urls:
        why = " and ".join(problems) or (
            f"{domain} has no SRV records for client endpoints"
        )
        raise CommandError(f"cannot find the endpoints in DNS: {why}")
    return urls
