"""
The keys under a discovery token, which any etcd can serve through its v2 or v3 API.

::

    v2                    v3
    TOKEN/_config/size    /_etcd/registry/TOKEN/_config/size    number of members
    TOKEN/<id>            /_etcd/registry/TOKEN/members/<id>    name=url1,name=url2

Both classes implement :class:`~kvd.bootstrap.discovery.token.MemberRegistry`. Their
messages match etcd's where possible.
"""

import posixpath
import re
from collections.abc import Awaitable
from typing import Final
from urllib.parse import urlsplit

from twisted.web.iweb import IAgent

from kvd.base.gocompat.strings import printable
from kvd.base.reactor import Reactor
from kvd.bootstrap.discovery.failures import (
    AlreadyRegistered,
    DiscoveryFailed,
    Unreachable,
)
from kvd.bootstrap.discovery.token import DiscoveryRegistration, RegistrySnapshot
from kvd.bootstrap.discovery.transport import (
    REQUEST_SECONDS,
    AgentClient,
    TokenUrlClient,
    make_v2_agent,
    make_v3_agent,
)
from kvd.client import ClientError, CompareFailed, KeysError, Limits, v2, v3
from kvd.client.retries import is_no_response_error
from kvd.config import Config
from kvd.net.client_protocol import ErrorKind, error_kind
from kvd.net.endpoint import parse_endpoint

SIZE_MAX: Final = 100
"""Maximum cluster size for a discovery token."""

BYTES_MAX: Final = 1 << 20
"""Maximum size of a response body: about ten times what 100 members need."""

_LIMITS: Final = Limits(request_seconds=REQUEST_SECONDS, body_bytes_max=BYTES_MAX)
_DIGITS: Final = re.compile(r"[0-9]{1,19}", re.ASCII)
_LOGGED_CHARS_MAX: Final = 200
_NO_USER: Final = "user name is empty"


class RegistryV2:
    """
    Reads and writes the keys under the ``discovery`` URL.

    :param agent: sends the requests. The default obeys ``discovery-proxy``.
    """

    def __init__(
        self, config: Config, reactor: Reactor, agent: IAgent | None = None
    ) -> None:
        proxy = config.discovery_proxy
        agent = agent or make_v2_agent(reactor, proxy)
        http = TokenUrlClient(agent, config.discovery, is_proxied=bool(proxy))
        origin = urlsplit(config.discovery)._replace(path="", query="", fragment="")
        self._client = v2.Client(reactor, [origin.geturl()], http=http, limits=_LIMITS)

    async def cluster_size(self) -> int:
        found = await _send(self._client.get("/_config/size"), "size key not found")
        return _parse_size(found.node.value or "")

    async def read_registrations(self) -> RegistrySnapshot:
        found = await _send(self._client.get("/"))
        entries = (
            DiscoveryRegistration(node.name, node.value or "", node.created_index)
            for node in sorted(found.node.nodes, key=lambda node: node.created_index)
            if not node.dir and node.name != "_config"
        )
        return RegistrySnapshot(found.etcd_index, tuple(entries))

    async def register(self, member_id: str, value: str) -> int:
        return (await _send(self._client.create(member_id, value))).node.created_index


class RegistryV3:
    """
    Reads and writes the keys under ``discovery-token``, with revisions as indexes.

    :param agent: sends the requests. The default obeys the ``discovery-`` TLS options.
    :raises ConfigError: a certificate or key file is invalid.
    """

    def __init__(
        self, config: Config, reactor: Reactor, agent: IAgent | None = None
    ) -> None:
        has_tls = bool(
            config.discovery_cert
            or config.discovery_cacert
            or config.discovery_insecure_skip_tls_verify
            or not config.discovery_insecure_transport
        )
        user, password = config.discovery_user, config.discovery_password
        if not password:
            user, _, password = user.partition(":")
        self._prefix = posixpath.normpath(f"/_etcd/registry/{config.discovery_token}")
        self._client = v3.Client(
            reactor,
            [
                parse_endpoint(it, has_tls=has_tls).url
                for it in config.discovery_endpoints
            ],
            auth=(user, password) if user else None,
            http=AgentClient(agent or make_v3_agent(reactor, config)),
            limits=_LIMITS,
        )

    async def cluster_size(self) -> int:
        key = f"{self._prefix}/_config/size"
        found = await _send(self._client.get(key))
        if found is None:
            raise DiscoveryFailed(f"discovery: size key not found: {key}")
        return _parse_size(found.value.decode(errors="replace"))

    async def read_registrations(self) -> RegistrySnapshot:
        first = f"{self._prefix}/members/"
        found = await _send(self._client.range(v3.prefix(first)))
        entries = (
            DiscoveryRegistration(
                kv.key.decode(errors="replace").removeprefix(first),
                kv.value.decode(errors="replace").strip(),
                kv.create_revision,
            )
            for kv in sorted(found.kvs, key=lambda kv: kv.create_revision)
        )
        return RegistrySnapshot(found.revision, tuple(entries))

    async def register(self, member_id: str, value: str) -> int:
        key = f"{self._prefix}/members/{member_id}"
        return await _send(self._client.put(key, value, when=[v3.absent(key)]))


async def _send[T](request: Awaitable[T], not_found: str = "token not found") -> T:
    """
    Await a request, and convert the client's errors to those of discovery.

    :param not_found: the message for a missing v2 key.
    """
    try:
        return await request
    except v2.KeyExists, CompareFailed:
        raise AlreadyRegistered from None
    except v2.KeyNotFound:
        raise DiscoveryFailed(f"discovery: {not_found}") from None
    except ClientError as error:
        text = _sanitize_for_log(str(error))
        # The client logs in again only once, but users and roles may keep changing.
        is_stale = error_kind(text) is ErrorKind.INVALID_TOKEN and _NO_USER not in text
        if is_stale or is_no_response_error(error):
            raise Unreachable(text) from None
        if isinstance(error, KeysError):
            raise DiscoveryFailed(f"discovery: {text}") from None
        raise DiscoveryFailed(f"discovery: bad discovery endpoint: {text}") from None


def _parse_size(text: str) -> int:
    """
    Parse the expected number of initial members from the token's size key.

    :raises DiscoveryFailed: the value is not a valid size.
    """
    size = int(text) if _DIGITS.fullmatch(text) else 0
    if not 1 <= size <= SIZE_MAX:
        raise DiscoveryFailed(
            f"discovery: size key is bad: expected a whole number from 1 to "
            f'{SIZE_MAX}, got "{_sanitize_for_log(text)}"'
        )
    return size


def _sanitize_for_log(text: str) -> str:
    """Truncate text and escape its control characters for a log message."""
    cut = text if len(text) <= _LOGGED_CHARS_MAX else f"{text[:_LOGGED_CHARS_MAX]}..."
    return printable(cut.strip())
