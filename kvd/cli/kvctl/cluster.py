"""
The cluster as kvctl's commands see it: endpoints, tried in turn until one answers.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from http.client import responses
from typing import Final

from kvd.cli.kvctl import documents
from kvd.cli.kvctl.endpoint import Endpoint, endpoint_of
from kvd.cli.kvctl.errors import (
    AllFailed,
    BadAnswer,
    EndpointFailed,
    NoEndpoints,
)
from kvd.cli.kvctl.member_list import MEMBERS, members_of
from kvd.cli.kvctl.wire import JSON, Answer, Request, Wire

ENDPOINTS_MAX: Final = 1024
"""Maximum number of endpoints, given or discovered."""

Shuffle = Callable[[Sequence[Endpoint]], Sequence[Endpoint]]


class Cluster:
    """
    The cluster's endpoints, tried in turn, beginning with the one that answered last.

    :ivar wire: sends the requests.
    :param total_seconds: time limit for one call of :meth:`ask`, or of :meth:`sync`.
    :param shuffle: the order of the endpoints; at random, so that not everybody asks
        the same member.
    """

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        wire: Wire,
        *,
        total_seconds: float,
        shuffle: Shuffle,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._endpoints = tuple(shuffle(endpoints[:ENDPOINTS_MAX]))
        self.wire = wire
        self._total_seconds = total_seconds
        self._shuffle = shuffle
        self._clock = clock
        self._pinned = 0

    def reorder(self) -> None:
        """Ask the endpoints in another order from now on."""
        self._endpoints = tuple(self._shuffle(self._endpoints))

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints' URLs, in the order in which they were shuffled."""
        return tuple(each.url for each in self._endpoints)

    def deadline(self) -> float:
        """The time limit of a command that begins now; for :meth:`ask`."""
        return self._clock() + self._total_seconds

    def ask(
        self, request: Request, *, once: bool = False, deadline: float | None = None
    ) -> Answer:
        """
        Send a request to the endpoints in turn; returns the first answer whose status
        is below 500.

        :param once: not to be sent again once an endpoint may have carried it out: the
            failure of that one is raised, or of the last one.
        :param deadline: result of :meth:`deadline`, for several requests of one command;
            None: this one has all the time that a command has.
        :raises ClusterError: none; :class:`AllFailed` says what each endpoint said.
        """
        if not self._endpoints:
            raise NoEndpoints
        if deadline is None and not request.patient:
            deadline = self.deadline()
        failures: list[EndpointFailed] = []
        count = len(self._endpoints)
        for turn in range(self._pinned, self._pinned + count):
            endpoint = self._endpoints[turn % count]
            try:
                answer = _usable(endpoint, self.wire.ask(endpoint, request, deadline))
            except EndpointFailed as failure:
                if once and (failure.sent or len(failures) == count - 1):
                    self._pinned = (turn + 1) % count
                    raise
                failures.append(failure)
            else:
                self._pinned = turn % count
                return answer
        raise AllFailed(failures)

    def ask_endpoint(self, url: str, target: str, body: bytes | None = None) -> Answer:
        """
        Send a GET, or a POST of JSON, to this endpoint only, for information about itself; any
        status will do.

        The request has no credentials: it needs none, and a process that answers at an
        advertised URL must not get a password.

        :raises ClusterError: it does not answer.
        """
        try:
            endpoint = endpoint_of(url)
        except ValueError as error:
            raise EndpointFailed(url, str(error)) from None
        method, content_type = ("GET", "") if body is None else ("POST", JSON)
        request = Request(method, target, body, content_type, anonymous=True)
        return self.wire.ask(endpoint, request, self.deadline())

    def sync(self) -> None:
        """
        Replace the given endpoints by the client URLs of all members.

        If all given endpoints were https, only https ones replace them, unless there
        are none: credentials should not be sent in clear text.

        :raises NoEndpoints: no member says where it is reached.
        :raises ClusterError: no member could be reached, or none answered with a list.
        """
        members = members_of(self.ask(Request("GET", MEMBERS)))
        urls = [url for each in members for url in each.client_urls]
        try:
            found = [endpoint_of(url) for url in urls][:ENDPOINTS_MAX]
        except ValueError as error:
            raise BadAnswer(str(error)) from None
        if not found:
            raise NoEndpoints
        secure = [each for each in found if each.secure]
        if secure and all(each.secure for each in self._endpoints):
            found = secure
        if {*found} != {*self._endpoints} or len(found) != len(self._endpoints):
            self._endpoints = tuple(self._shuffle(found))
            self._pinned = 0


def _usable(endpoint: Endpoint, answer: Answer) -> Answer:
    """:raises EndpointFailed: the server, or a proxy in front of it, has an error."""
    if answer.status < 500:
        return answer
    if b'"code":' in answer.body:  # the v3 API names the error
        said = documents.text(documents.read(answer.body), "message")
    elif answer.status in {500, 503}:
        said = f"client: etcd member {endpoint.url} has no leader"
    else:
        why = responses.get(answer.status, "")
        said = f"client: etcd member {endpoint.url} returns server error [{why}]"
    raise EndpointFailed(endpoint.url, said)
