"""
Client for the keys of etcd's v3 discovery protocol, through the JSON gateway.

::

    /_etcd/registry/TOKEN/_config/size    the number N of initial members
    /_etcd/registry/TOKEN/members/<id>    name=url1,name=url2
"""

# Twisted has no type annotations for its HTTP client and deferLater.
# mypy: allow-untyped-calls

from __future__ import annotations

import json
import posixpath
from collections import deque
from typing import Any, Final

import attrs
from google.protobuf import json_format
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint
from twisted.internet.task import deferLater
from twisted.web.client import URI, Agent
from twisted.web.iweb import IAgent, IAgentEndpointFactory
from zope.interface import implementer

from kvd.base.reactor import Reactor
from kvd.config import Config
from kvd.net.client_core import ErrorKind, error_kind, parse_endpoint, parse_error
from kvd.net.http_client import connection_pool
from kvd.net.listeners.listeners import endpoint
from kvd.net.listeners.tls import read_tls_file
from kvd.net.tls.port import TlsPort
from kvd.net.tls.settings import TlsSettings
from kvd.server.discovery.failures import (
    AlreadyRegistered,
    DiscoveryFailed,
    Unreachable,
)
from kvd.server.discovery.fetch import DiscoveryHttpClient
from kvd.server.discovery.registry import (
    REQUEST_SECONDS,
    WATCH_SECONDS,
    DiscoveryRegistration,
    RegistrySnapshot,
    bad_endpoint_error,
    check_available,
    parse_size,
)
from kvd.store.mvcc import messages as pb

POLL_SECONDS: Final = 1.0
"""Interval between polls of the registrations until all members have registered."""


class RegistryV3:
    """
    Reads and writes the keys under ``discovery-token``.

    The methods are those of :class:`~kvd.server.discovery.registry.RegistryV2`, with
    revisions as indexes. After a temporary failure, the next endpoint is used.
    """

    def __init__(
        self, config: Config, fetch: DiscoveryHttpClient, clock: IReactorTime
    ) -> None:
        has_tls = bool(
            config.discovery_cert
            or config.discovery_cacert
            or config.discovery_insecure_skip_tls_verify
            or not config.discovery_insecure_transport
        )
        self._urls: Final = deque(
            parse_endpoint(url, has_tls=has_tls).url
            for url in config.discovery_endpoints
        )
        self._prefix: Final = posixpath.normpath(
            f"/_etcd/registry/{config.discovery_token}"
        ).encode()
        self._user, self._password = config.discovery_user, config.discovery_password
        if not self._password:
            self._user, _, self._password = self._user.partition(":")
        self._auth_token = ""
        self._fetch: Final = fetch
        self._clock: Final = clock

    async def cluster_size(self) -> int:
        key = self._prefix + b"/_config/size"
        found = await self._call("kv/range", pb.RangeRequest(key=key), pb.RangeResponse)
        if not found.kvs:
            raise DiscoveryFailed(f"discovery: size key not found: {key.decode()}")
        return parse_size(found.kvs[0].value.decode(errors="replace"))

    async def read_registrations(self) -> RegistrySnapshot:
        first = self._prefix + b"/members/"
        request = pb.RangeRequest(key=first, range_end=self._prefix + b"/members0")
        found = await self._call("kv/range", request, pb.RangeResponse)
        entries = [
            DiscoveryRegistration(
                kv.key.removeprefix(first).decode(errors="replace"),
                kv.value.decode(errors="replace").strip(),
                kv.create_revision,
            )
            for kv in found.kvs
        ]
        entries.sort(key=lambda entry: entry.created_index)
        return RegistrySnapshot(found.header.revision, tuple(entries))

    async def register(self, member_id: str, value: str) -> int:
        key = self._prefix + b"/members/" + member_id.encode()
        put = pb.PutRequest(key=key, value=value.encode())
        request = pb.TxnRequest(
            compare=[pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=0)],
            success=[pb.RequestOp(request_put=put)],
        )
        result = await self._call("kv/txn", request, pb.TxnResponse)
        if not result.succeeded:
            raise AlreadyRegistered
        return int(result.header.revision)

    async def wait_for_change(self, since: int) -> None:
        for _ in range(round(WATCH_SECONDS / POLL_SECONDS)):
            entries = (await self.read_registrations()).entries
            if entries and entries[-1].created_index >= since:
                return
            await deferLater(self._clock, POLL_SECONDS)

    # The result is typed as Any, because its type depends on the gRPC method.
    async def _call(self, path: str, request: pb.Message, kind: type) -> Any:  # noqa: ANN401
        try:
            if self._user and not self._auth_token:
                login = pb.AuthenticateRequest(name=self._user, password=self._password)
                signed_in = await self._post(
                    "auth/authenticate", login, pb.AuthenticateResponse
                )
                self._auth_token = signed_in.token
            return await self._post(path, request, kind)
        except Unreachable:
            self._urls.rotate(-1)
            self._auth_token = ""
            raise

    async def _post(self, path: str, request: pb.Message, kind: type) -> Any:  # noqa: ANN401
        document = json_format.MessageToDict(request, preserving_proto_field_name=True)
        response = await self._fetch(
            "POST",
            f"{self._urls[0]}/v3/{path}",
            json=json.dumps(document),
            token=self._auth_token,
            seconds=REQUEST_SECONDS,
        )
        check_available(response)
        if response.status != 200:
            error = error_kind(*parse_error(response.body))
            if error is ErrorKind.INVALID_TOKEN and self._user:
                raise Unreachable("the authentication token is no longer valid")
            if error is ErrorKind.AUTH_DISABLED:
                # As in etcd's client, ignore the credentials if the service has
                # authentication disabled.
                return kind()
            raise bad_endpoint_error(response)
        try:
            return json_format.Parse(response.body, kind(), ignore_unknown_fields=True)
        except (json_format.ParseError, ValueError):
            raise bad_endpoint_error(response) from None


def make_agent(reactor: Reactor, config: Config) -> IAgent:
    """
    Create an HTTP agent with the TLS options for the v3 discovery service.

    :raises ConfigError: a certificate or key file is invalid.
    """
    tls = TlsPort(
        TlsSettings(
            prefix="discovery-",
            cert_file=config.discovery_cert,
            key_file=config.discovery_key,
            trusted_ca_file=config.discovery_cacert,
            skips_verification=config.discovery_insecure_skip_tls_verify,
        ),
        what="discovery",
        read_file=read_tls_file,
        clock=reactor,
        handshake_seconds=REQUEST_SECONDS,
        pending_max=1,
    )
    tls.load()
    pool = connection_pool(reactor, persistent=False)
    agent: IAgent = Agent.usingEndpointFactory(
        reactor, _EndpointFactory(reactor, tls), pool
    )
    return agent


@implementer(IAgentEndpointFactory)
@attrs.frozen
class _EndpointFactory:
    _reactor: Reactor
    _tls: TlsPort

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        plain = endpoint(self._reactor, f"http://{uri.netloc.decode()}")
        if uri.scheme == b"http":
            return plain
        return self._tls.endpoint(plain, uri.host.decode().strip("[]"))
