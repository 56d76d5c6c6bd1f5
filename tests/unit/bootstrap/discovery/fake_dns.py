"""A fake DNS resolver with SRV and address records."""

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

    def look_up_srv(self, names):
        return succeed(
            [self.result(it, self.services.get(it), "is not known") for it in names]
        )

    def look_up_addresses(self, host):
        host = host.removesuffix(".")
        result = self.result(host, frozenset(self.hosts.get(host, ())), "is unknown")
        return fail(result) if isinstance(result, Exception) else succeed(result)

    def result(self, name, found, otherwise):
        if name in self.silent:
            return Unreachable(f"{name} could not be looked up")
        return found or LookupFailed(otherwise)
