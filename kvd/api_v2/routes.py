"""Routes of the v2 API beside ``/v2/keys``."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING, cast

import attrs
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.api_v2 import discovery_tokens
from kvd.api_v2.auth import BODY_BYTES_MAX as ACCOUNT_BYTES_MAX
from kvd.api_v2.auth import PREFIX as AUTH
from kvd.api_v2.auth import AuthApi
from kvd.api_v2.authorization import Authorization
from kvd.api_v2.discovery_tokens import Tokens
from kvd.api_v2.members import BODY_BYTES_MAX as MEMBER_BYTES_MAX
from kvd.api_v2.members import PREFIX as MEMBERS
from kvd.api_v2.members import Members
from kvd.api_v2.stats import Stats
from kvd.http import common_responses
from kvd.http.exchange import Answer, Reply, Request, Response
from kvd.http.slices import SliceQueue
from kvd.operations.log_level import BODY_BYTES_MAX as LOG_BYTES_MAX
from kvd.operations.log_level import PATH as LOG
from kvd.operations.log_level import put_log_level
from kvd.operations.membership import Membership
from kvd.operations.request_counts import RequestCounts
from kvd.operations.served_member import ServedMember
from kvd.operations.status import Status, alive, ready
from kvd.operations.variables import variables

if TYPE_CHECKING:
    from kvd.api_v2.path_patterns import PathPatterns

_PATH_BYTES_MAX = 64 << 10  # the longest have the name of a user or a role
_METRICS = "/metrics"
_GET = ("GET",)
_READS = ("GET", "HEAD")
_BELOW = ("", "/", "/<path:_rest>")


@attrs.frozen
class _Route:
    """
    A route of some paths.

    :ivar methods: allowed methods; others get 405 with these, in this order; empty for all.
    :ivar bodies: the methods that take a body, with the most bytes that it may have.
    """

    handle: Callable[[Request], Reply]
    methods: Sequence[str] = ()
    bodies: Mapping[str, int] = attrs.field(factory=dict)

    def answer(self, request: Request) -> Answer | Deferred[Answer]:
        """Handle a request, if its method is allowed."""
        if self.methods and request.method not in self.methods:
            return common_responses.method_not_allowed(self.methods)
        # Deferred[Response] is no Deferred[Answer] to mypy.
        return cast("Answer | Deferred[Answer]", self.handle(request))


@attrs.define(eq=False, slots=False)
class Routes:
    """
    Handles all requests of the client port but those for keys.

    A path without a variable part is found in a table; others are Klein's, which a member
    imports only once it serves.
    """

    _log = Logger()

    _member: ServedMember
    _counts: RequestCounts
    _auth: AuthApi
    _authorization: Authorization
    _tokens: Tokens
    _slices: SliceQueue

    def __attrs_post_init__(self) -> None:
        membership = Membership(
            member=self._member.node,
            wall_time_ns=self._member.wall_time_ns,
            join_as_voter=self._member.config.join_as_voter,
        )
        self._members = Members(self._member, membership)
        self._routes = self._all_routes()

    def _all_routes(self) -> dict[str, _Route]:
        """Make the routes by paths as Klein has them; ``<path:_rest>`` is everything below."""
        member = self._member
        status = Status(member, self._counts)
        stats = Stats(member, started_ns=member.wall_time_ns())
        livez = _Route(partial(alive, member), _READS)
        readyz = _Route(partial(ready, member), _READS)
        bodies = dict.fromkeys(("POST", "PUT"), MEMBER_BYTES_MAX)
        members = _Route(self._answer_members, bodies=bodies)
        bodies = dict.fromkeys(("POST", "PUT"), discovery_tokens.BODY_BYTES_MAX)
        tokens = _Route(self._tokens.answer, discovery_tokens.METHODS, bodies)
        accounts = _Route(self._auth.answer, bodies={"PUT": ACCOUNT_BYTES_MAX})
        log_level = partial(put_log_level, member)
        return {
            "/version": _Route(lambda _: status.version(), _GET),
            "/health": _Route(status.health, _GET),
            _METRICS: _Route(self._metrics),
            "/livez": livez,
            "/livez/<_rest>": livez,
            "/readyz": readyz,
            "/readyz/<_rest>": readyz,
            "/debug/vars": _Route(lambda _: variables(member), _GET),
            LOG: _Route(log_level, ("PUT",), {"PUT": LOG_BYTES_MAX}),
            "/v2/machines": _Route(lambda _: self._members.machines(), _READS),
            "/v2/stats/self": _Route(lambda _: stats.myself(), _GET),
            "/v2/stats/leader": _Route(lambda _: stats.leader(), _GET),
            "/v2/stats/store": _Route(lambda _: stats.store(), _GET),
            discovery_tokens.PATH: tokens,
            f"{AUTH}/enable": accounts,
            **{f"{AUTH}/users{below}": accounts for below in _BELOW},
            **{f"{AUTH}/roles{below}": accounts for below in _BELOW},
            **{f"{MEMBERS}{below}": members for below in _BELOW},
        }

    def body_bytes_max(self, method: str, path: str) -> int:
        """Bytes of a body that the route of a path takes; 0: none."""
        for pattern, route in self._routes.items():
            start, variable, _ = pattern.partition("<")
            if path == start or (variable and path.startswith(start)):
                return route.bodies.get(method, 0)
        return 0

    def answer(self, request: Request) -> Deferred[Answer]:
        """Handle any request beside ``/v2/keys``."""
        if len(request.path) > _PATH_BYTES_MAX:
            return succeed(common_responses.NOT_FOUND)
        answering = Deferred.fromCoroutine(self._answer(request))
        return answering.addErrback(self._failed, request)

    async def _answer(self, request: Request) -> Answer:
        route = self._routes.get(request.path)
        if route is None or request.path == _METRICS:
            await self._member.late_imports.wait()
        if not self._slices.has_time(len(request.body)):
            await self._slices.turn_for(len(request.body))
        answer = (route or self._patterns).answer(request)
        return await answer if isinstance(answer, Deferred) else answer

    @cached_property
    def _patterns(self) -> PathPatterns:
        from kvd.api_v2.path_patterns import PathPatterns  # noqa: PLC0415 -- see above

        routes = self._routes.items()
        return PathPatterns({path: each.answer for path, each in routes if "<" in path})

    def _metrics(self, _request: Request) -> Response:
        return Response(200, common_responses.METRICS, self._member.diagnosis.metrics())

    def _answer_members(self, request: Request) -> Reply:
        if request.method in {"POST", "PUT", "DELETE"}:
            return self._authorization.as_root(
                request, lambda by: self._members.answer(request, by.user)
            )
        return self._members.answer(request)

    def _failed(self, failure: Failure, request: Request) -> Response:
        if not isinstance(failure.value, CancelledError):
            self._log.failure(
                "internal error while handling a request for {path}",
                failure,
                path=request.path,
            )
        return common_responses.INTERNAL_ERROR
