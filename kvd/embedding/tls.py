"""A Twisted client endpoint with the TLS settings of kvd's clients."""

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import wrapClientTLS
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IStreamClientEndpoint,
)
from zope.interface import implementer

from kvd.base.reactor import Reactor
from kvd.client.tls import TLS, ClientTlsPolicy
from kvd.client.validation import check
from kvd.net.endpoint import Endpoint, parse_endpoint
from kvd.net.hosts import HostEndpoint


def tls_endpoint(reactor: Reactor, url: str, tls: TLS) -> IStreamClientEndpoint:
    """
    Return an endpoint for :func:`remote_resource` that connects to a member over TLS.

    ::

        tls = TLS.from_files(ca_file="ca.pem", cert_file="a.pem", key_file="a.key")
        endpoint = tls_endpoint(reactor, "https://kvd.example:2379", tls)

    Like kvd's clients, the endpoint sends intermediate certificates, and checks that
    the member's certificate is valid for the URL's host. It does not use the reactor's
    thread pool to resolve that host.

    Do not use a ``tls:`` description instead, which drops intermediate certificates and
    reads its files only once.

    :param url: the member's client URL, ``https://host:port``, without a path.
    :param tls: the trusted CAs and the site's certificate. The files of
        :meth:`kvd.client.TLS.from_files` are read for each connection, so a renewal
        needs no restart. While they are invalid, the previous ones remain in use.
    :raises TypeError: an argument has the wrong type.
    :raises ValueError: the URL, a certificate or the key is invalid.
    """
    if not hasattr(reactor, "connectTCP"):
        raise TypeError(f"reactor must be a reactor, not {type(reactor).__name__}")
    check("url", url, str)
    check("tls", tls, TLS)
    member = parse_endpoint(url, has_tls=True)
    if member.scheme != "https" or member.path:
        raise ValueError(f"url must be https://host:port, not {url!r}")
    return _TlsEndpoint(reactor, member, ClientTlsPolicy(tls))


@implementer(IStreamClientEndpoint)
@attrs.frozen
class _TlsEndpoint:
    """Takes the current certificates from the policy for each connection."""

    _reactor: Reactor
    _member: Endpoint
    _policy: ClientTlsPolicy

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        reactor, member = self._reactor, self._member
        name = member.server_name.encode("ascii")
        creator = self._policy.creatorForNetloc(name, member.port)
        tcp = HostEndpoint(reactor, member.host, member.port)
        return wrapClientTLS(creator, tcp, clock=reactor).connect(protocolFactory)
