"""
Client port of a member: puts the v2 API together, and routes requests to it and to the
JSON gateway of v3.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from kvd.api_v2.audit import Audit
from kvd.api_v2.auth import AuthApi
from kvd.api_v2.authentication import Authentication
from kvd.api_v2.authorization import Authorization
from kvd.api_v2.discovery_tokens import PATH as TOKENS
from kvd.api_v2.discovery_tokens import Tokens
from kvd.api_v2.imports import PREFIX as IMPORT
from kvd.api_v2.imports import Imports
from kvd.api_v2.keys import PREFIX, Keys
from kvd.api_v2.routes import Routes
from kvd.api_v2.sole_roots import SoleRoots, password_hash_in_v3
from kvd.api_v2.watches import Watches
from kvd.api_v3.calls import Rpcs
from kvd.api_v3.gateway import PREFIXES as GATEWAY_PREFIXES
from kvd.api_v3.gateway import Gateway
from kvd.grpc.services import Services
from kvd.http.client_shares import ClientShares
from kvd.http.exchange import Client, Handler
from kvd.http.headers import HeaderBlock
from kvd.http.port import HttpPort, empty, foreign_write, not_found
from kvd.http.port_connection import PortConnection
from kvd.http.request_line import RequestLine
from kvd.http2.answer_memory import AnswerMemory
from kvd.http2.connection import Http2Connection, Http2Shares
from kvd.http2.places import ALL_COUNT
from kvd.operations.log_level import PATH as LOG_LEVEL
from kvd.operations.password_checks import PasswordChecks
from kvd.operations.request_counts import RequestCounts
from kvd.operations.served_member import ServedMember
from kvd.turn import AfterReading

_BELOW_PREFIX: Final = f"{PREFIX}/"
_BELOW_IMPORT: Final = f"{IMPORT}/"
_PATHS_OF_V2: Final = ("/v2/", TOKENS)


class Page(Protocol):
    """The web page, as far as the port routes to it."""

    def route(self, line: RequestLine, fields: HeaderBlock) -> Handler | None:
        """Find the handler of a clean path; None if it is not the page's."""


def _unaudited(handler: Handler, *, is_for_keys: bool = False) -> Handler:
    """Leave a handler as it is, in the place of ``Audit.wrap``."""
    del is_for_keys
    return handler


class ClientPort(HttpPort):
    """
    The client port of a member.

    :ivar member: the member that it serves.
    :ivar authorization: authorization of its clients.
    :ivar roots: the only users who may write by an API without users of its own.
    :ivar users_of_v3: checks passwords of the users of v3, for the web page.
    :ivar page: set before the port answers; None: there is none.

    :param checks: queue for checks of passwords.
    :param secret: random bytes of this process, with which it hashes remembered passwords.
    :param rpcs: the methods of the v3 API; calls of others are refused.
    :param names_of: the names in a verified certificate of a connection's other side.
    :param audit: writes the requests for v2 that change something; None: nothing does.
    :param after_reading: orders the work within a turn, for all who share it.
    """

    def __init__(
        self,
        member: ServedMember,
        *,
        checks: PasswordChecks,
        secret: bytes,
        randbelow: Callable[[int], int],
        rpcs: Rpcs,
        names_of: Callable[[object], tuple[str, ...]],
        audit: Audit | None,
        after_reading: AfterReading,
    ) -> None:
        config, clock, wall_time_ns = member.config, member.clock, member.wall_time_ns
        super().__init__(config=config, clock=clock, wall_time_ns=wall_time_ns)
        self.member: Final = member
        self._names_of = names_of
        self._has_v2 = config.enable_v2
        self._request_bytes_max = config.request_bytes_max
        self.page: Page | None = None
        self.services = Services(rpcs, self)
        self._http2_shares = Http2Shares(
            ClientShares(ALL_COUNT), AnswerMemory(), after_reading
        )
        self._gateway: Gateway | None = None
        if rpcs and config.enable_grpc_gateway:
            self._gateway = Gateway(rpcs, self)
        authenticate = partial(Authentication, config, checks, secret)
        authentication = authenticate(
            member.auth.password_hash, lambda: member.auth.index
        )
        self.users_of_v3 = authenticate(partial(password_hash_in_v3, member.v3))
        self.roots = SoleRoots(member, authenticate)
        self.authorization = Authorization(
            member, self.roots, authentication, member.v2.stats
        )
        self.counts = RequestCounts()
        self.watches = Watches(member, self.slices)
        self._keys = Keys(
            member,
            authorization=self.authorization,
            watches=self.watches,
            counts=self.counts,
            slices=self.slices,
        )
        # The audit log, if there is one, wraps all handlers that may change something.
        self._audited = _unaudited if audit is None else audit.wrap
        self._answer_keys = self._audited(self._keys.answer, is_for_keys=True)
        self.control = Routes(
            member,
            counts=self.counts,
            auth=AuthApi(member, self.authorization, authentication, self.slices),
            authorization=self.authorization,
            tokens=Tokens(
                keys=self._answer_keys,
                client_urls=config.advertise_client_urls,
                randbelow=randbelow,
            ),
            slices=self.slices,
        )
        self._answer_control = self._audited(self.control.answer)
        imports = Imports(member, self.authorization, self.slices)
        self._answer_import = self._audited(imports.answer)
        self._foreign_write = self._audited(foreign_write)

    def identify(self, client: Client, transport: object) -> Client:
        """Add the names in the certificate that the client has shown."""
        return Client(client.address, self._names_of(transport))

    def http2_connection(self, client: Client) -> PortConnection:
        """See ``HttpPort.http2_connection``."""
        return Http2Connection(
            self, client, self.services.receiver_for, self._http2_shares
        )

    def route(self, line: RequestLine, fields: HeaderBlock) -> tuple[str, Handler, int]:
        """
        Clean path, handler, and bytes of a body that it takes (0: none).

        In etcd's order: Host, OPTIONS, ``*``, clean path, routes. Origins come before routes.
        """
        path = line.path
        # The flag is tested here: most requests need no more, and a call would cost as much as the
        # rest of the routing.
        refused = None if self.any_host else self.foreign_host_handler(line, fields)
        if refused is not None:
            return path, refused, 0
        if line.method == "OPTIONS" and path != "*":
            return path, empty, 0
        elsewhere = None if line.clean else self.unclean_path_handler(line)
        if elsewhere is not None:
            return path, elsewhere, 0
        if not self._has_v2 and path.startswith(_PATHS_OF_V2):
            return path, not_found, 0
        if fields.origin and self._is_foreign_write(line, fields):
            return path, self._foreign_write, 0
        if path.startswith(_BELOW_PREFIX) or path == PREFIX:
            wants_form = fields.form and line.method in {"PUT", "POST"}
            limit = self._request_bytes_max if wants_form else 0
            return path, self._answer_keys, limit
        if path.startswith(GATEWAY_PREFIXES) and self._gateway is not None:
            limit = self._gateway.body_bytes_max(line.method, path)
            return path, self._gateway.answer, limit
        if path.startswith(_BELOW_IMPORT):
            limit = self._request_bytes_max if fields.form else 0
            return path, self._answer_import, limit
        page = None if self.page is None else self.page.route(line, fields)
        if page is not None:
            # The web page is audited, too: it checks the same passwords, which may be guessed.
            return path, self._audited(page), 0
        limit = self.control.body_bytes_max(line.method, path)
        return path, self._answer_control, limit

    def _is_foreign_write(self, line: RequestLine, fields: HeaderBlock) -> bool:
        """
        True for a write by a page of another site that no password vouches for.

        While authentication is on, ``Authorization`` is either right or refused later. Its
        absence leaves a guest, or a browser whose certificate says nothing of the page. The
        log level asks for no user.
        """
        path = line.path
        if line.method in {"GET", "HEAD"} and path != TOKENS:
            return False
        if path.startswith(GATEWAY_PREFIXES) and (
            self._gateway is None or not self._gateway.may_write(path)
        ):
            return False
        is_checked = self.authorization.protects_writes and path != LOG_LEVEL
        return not (is_checked and fields.authorization) and self.is_foreign(
            line, fields
        )
