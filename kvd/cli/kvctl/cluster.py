"""Sends kvctl's requests to a cluster, failing over from one endpoint to the next."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from http.client import responses
from typing import Final

from kvd.cli.kvctl import documents
from kvd.cli.kvctl.endpoint import Endpoint, parse_endpoint
from kvd.cli.kvctl.errors import (
    AllEndpointsFailed,
    EndpointFailed,
    InvalidResponse,
    NoEndpoints,
    V2Disabled,
)
from kvd.cli.kvctl.member_list import MEMBERS_PATH, parse_members
from kvd.cli.kvctl.transport import JSON, EndpointResponse, HttpTransport, Request

ENDPOINTS_MAX: Final = 1024
"""Maximum number of endpoints, given or discovered."""
# The paths that every v2 server has. /v2/import, for example, exists only in kvd.
_V2_PATHS: Final = ("/v2/keys", "/v2/auth", MEMBERS_PATH)
_LEARNER_ERROR: Final = "rpc not supported for learner"

Shuffle = Callable[[Sequence[Endpoint]], Sequence[Endpoint]]


class Cluster:
    """
    A cluster's endpoints, tried in order starting with the last one that responded.

    :ivar transport: sends the HTTP requests.
    :param total_seconds: timeout for one call of :meth:`send` or :meth:`sync`.
    :param shuffle: orders the endpoints, normally at random to spread clients over the
        members.
    """

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        transport: HttpTransport,
        *,
        total_seconds: float,
        shuffle: Shuffle,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._endpoints = tuple(shuffle(endpoints[:ENDPOINTS_MAX]))
        self.transport = transport
        self._total_seconds = total_seconds
        self._shuffle = shuffle
        self._clock = clock
        self._preferred_index = 0

    def reshuffle(self) -> None:
        """Shuffle the order in which endpoints are tried."""
        self._endpoints = tuple(self._shuffle(self._endpoints))

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs of the cluster's endpoints, in their shuffled order."""
        return tuple(item.url for item in self._endpoints)

    def restricted_to(self, url: str) -> Cluster:
        """Return a copy of this cluster client that uses only the given endpoint."""
        return Cluster(
            [parse_endpoint(url)],
            self.transport,
            total_seconds=self._total_seconds,
            shuffle=self._shuffle,
            clock=self._clock,
        )

    def deadline(self) -> float:
        """
        Return the time at which a command that starts now exceeds ``--total-timeout``.
        """
        return self._clock() + self._total_seconds

    def send(
        self, request: Request, *, once: bool = False, deadline: float | None = None
    ) -> EndpointResponse:
        """
        Try each endpoint in order, and return the first response with a status below
        500.

        :param once: True if the request is not idempotent. It is not retried after an
            endpoint may have executed it, and that endpoint's (or the last endpoint's)
            error is raised.
        :param deadline: a result of :meth:`deadline`, shared by several requests of one
            command. By default, this request gets the whole command timeout.
        :raises ClusterError: if there is no such response. :class:`AllEndpointsFailed`
            lists each endpoint's error.
        :raises V2Disabled: if the request needs the v2 API, and the endpoint lacks it.
        """
        if not self._endpoints:
            raise NoEndpoints
        if deadline is None and not request.long_poll:
            deadline = self.deadline()
        failures: list[EndpointFailed] = []
        count = len(self._endpoints)
        for attempt in range(self._preferred_index, self._preferred_index + count):
            endpoint = self._endpoints[attempt % count]
            try:
                response = _check_server_error(
                    endpoint, self.transport.send(endpoint, request, deadline)
                )
            except EndpointFailed as failure:
                if once and (failure.sent or len(failures) == count - 1):
                    self._preferred_index = (attempt + 1) % count
                    raise
                failures.append(failure)
            else:
                self._preferred_index = attempt % count
                is_v2 = request.target.startswith(_V2_PATHS)
                if is_v2 and documents.is_unknown_path(response.status, response.body):
                    raise V2Disabled
                return response
        raise AllEndpointsFailed(failures)

    def query_endpoint(
        self, url: str, target: str, body: bytes | None = None
    ) -> EndpointResponse:
        """
        Send a GET, or a POST with a JSON body, to one endpoint, and accept any status.

        This is used to query a member about itself. The request carries no credentials:
        it needs none, and whatever listens at an advertised URL must not receive a
        password.

        :raises ClusterError: if the endpoint does not respond.
        """
        try:
            endpoint = parse_endpoint(url)
        except ValueError as error:
            raise EndpointFailed(url, str(error)) from None
        method, content_type = ("GET", "") if body is None else ("POST", JSON)
        request = Request(method, target, body, content_type, anonymous=True)
        return self.transport.send(endpoint, request, self.deadline())

    def sync(self) -> None:
        """
        Replace the configured endpoints with the client URLs of all members.

        If all configured endpoints use https, only https URLs replace them (unless
        there are none), so that credentials are not sent in clear text.

        :raises NoEndpoints: if no member advertises a client URL.
        :raises ClusterError: if no member is reachable, or none returns a member list.
        """
        response = self.send(Request("GET", MEMBERS_PATH))
        documents.check_status(response, 200)
        members = parse_members(documents.parse_object(response.body))
        urls = [url for item in members for url in item.client_urls]
        try:
            found = [parse_endpoint(url) for url in urls][:ENDPOINTS_MAX]
        except ValueError as error:
            raise InvalidResponse(str(error)) from None
        if not found:
            raise NoEndpoints
        secure = [item for item in found if item.secure]
        if secure and all(item.secure for item in self._endpoints):
            found = secure
        if {*found} != {*self._endpoints} or len(found) != len(self._endpoints):
            self._endpoints = tuple(self._shuffle(found))
            self._preferred_index = 0


def _check_server_error(
    endpoint: Endpoint, response: EndpointResponse
) -> EndpointResponse:
    """
    Return an endpoint's response, unless the request should fail over to the next.

    :raises EndpointFailed: if the member is a learner that does not serve the request,
        or if it, or a proxy in front of it, reports a server error.
    """
    if response.status >= 400 and _LEARNER_ERROR.encode() in response.body:
        raise EndpointFailed(endpoint.url, _LEARNER_ERROR, sent=False, responded=True)
    if response.status < 500:
        return response
    # A v3 error response is JSON with a code and a message.
    if b'"code":' in response.body:
        message = documents.text_field(documents.parse_object(response.body), "message")
    elif response.status in {500, 503}:
        message = f"client: etcd member {endpoint.url} has no leader"
    else:
        why = responses.get(response.status, "")
        message = f"client: etcd member {endpoint.url} returns server error [{why}]"
    raise EndpointFailed(endpoint.url, message, responded=True)
