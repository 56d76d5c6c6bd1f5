"""A fake DNS resolver with SRV and address records."""

from __future__ import annotations

from twisted.internet.defer import fail, succeed

from kvd.bootstrap.discovery.failures import LookupFailed, Unreachable
from kvd.bootstrap.discovery.srv import SrvTarget

HTTP = "_etcd-server._tcp.example.com"

HOSTS = {
    "infra0.example.com": {"10.0.0.1"},
    "infra1.example.com": {"10.0.0.2", "fd::2"},
}
TWO = [
    SrvTarget(0, "infra0.example.com", 2380),
    SrvTarget(0, "infra1.example.com", 2380),
]


class FakeDns:
    """
    A fake DNS.

    :ivar silent: the names for which queries time out.
    """

    def __init__(self, services=None, hosts=HOSTS, silent=()):
        self.services = services if services is not None else {HTTP: TWO}
        self.hosts = hosts
        self.silent = set(silent)

    def look_up_srv(self, name):
        return self.respond(name, self.services.get(name), "is not known")

    def look_up_addresses(self, host):
        found = self.hosts.get(host)
        return self.respond(host, found and frozenset(found), "is unknown")

    def respond(self, name, found, otherwise):
        if name in self.silent:
            return fail(Unreachable(f"{name} could not be looked up"))
        return succeed(found) if found else fail(LookupFailed(otherwise))
