"""DNS client: looks up SRV and address records without blocking the reactor."""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, cast

import attrs
from dns.nameserver import Do53Nameserver, Nameserver
from dns.rdatatype import RdataType
from dns.rdtypes.IN.SRV import SRV
from twisted.internet.defer import Deferred
from twisted.names.hosts import searchFileForAll
from twisted.python.filepath import FilePath

from kvd.base.gocompat.urls import normalize_ip
from kvd.base.reactor import Reactor
from kvd.base.worker import ThreadWorker, Worker
from kvd.bootstrap.discovery.failures import LookupFailed, Unreachable
from kvd.bootstrap.discovery.resolver import Records, Resolver
from kvd.bootstrap.discovery.srv import SrvResult, SrvTarget

_ADDRESS_TYPES: Final = (RdataType.A, RdataType.AAAA)
_DNS_THREAD: Final = partial(ThreadWorker, name="kvd-dns")


@attrs.frozen(eq=False)
class DnsClient:
    """
    Implements :class:`kvd.bootstrap.discovery.srv.DnsLookup`.

    Each lookup has a thread of its own, which cannot delay an exit.

    :param servers: the address and port of each name server. If empty, those in
        ``resolv.conf`` are used.
    :param etc: the directory of ``resolv.conf`` and ``hosts``.
    """

    _reactor: Reactor
    _servers: Sequence[tuple[str, int]] = ()
    _etc: Path = Path("/etc")
    _name_server: Callable[[str, int], Nameserver] = Do53Nameserver
    _make_worker: Callable[[Reactor], Worker] = _DNS_THREAD

    def look_up_srv(self, names: Sequence[str]) -> Deferred[list[SrvResult]]:
        return self._in_thread(partial(self._query_srv, names))

    def look_up_addresses(self, host: str) -> Deferred[frozenset[str]]:
        return self._in_thread(partial(self._query_addresses, host))

    def _in_thread[T](self, lookup: Callable[[], T]) -> Deferred[T]:
        worker = self._make_worker(self._reactor)
        result = worker.call(lookup)
        worker.stop()
        return result

    def _search(self, queries: Sequence[tuple[str, RdataType]]) -> list[Records]:
        resolv_conf = self._etc / "resolv.conf"
        try:
            resolver = Resolver(resolv_conf, self._servers, self._name_server)
        except LookupFailed as error:
            return [error for _ in queries]
        return resolver.search(queries)

    def _query_srv(self, names: Sequence[str]) -> list[SrvResult]:
        results = self._search([(name, RdataType.SRV) for name in names])
        return list(map(_srv_targets, results))

    def _query_addresses(self, host: str) -> frozenset[str]:
        hosts_file = FilePath(str(self._etc / "hosts"))
        name = host.removesuffix(".").encode()
        if addresses := searchFileForAll(hosts_file, name):
            return frozenset(map(normalize_ip, addresses))
        results = self._search([(host, kind) for kind in _ADDRESS_TYPES])
        records = [*it for it in results if isinstance(it, list)]
        if records:
            return frozenset(normalize_ip(record.to_text()) for record in records)
        errors = [result for result in results if not isinstance(result, list)]
        raise next((it for it in errors if isinstance(it, Unreachable)), errors[0])


def _srv_targets(result: Records) -> SrvResult:
    if not isinstance(result, list):
        return result
    targets = [
        SrvTarget(it.priority, it.target.to_text(omit_final_dot=True), it.port)
        for it in cast(list[SRV], result)
        # The root as the target means that the service is not available (RFC 2782).
        if it.target.to_text() != "."
    ]
    return sorted(targets) or LookupFailed("the DNS lookup found no SRV records")
