"""
Keeps a client in one cluster although its configured endpoints lead to several.

A restore gives a cluster a new identity, and a client must follow it. A failover alone
therefore cannot reveal a mistake in the endpoints. Two clusters that exist at the same
time do. Once a cluster has served a request, the client queries all configured
endpoints in the background, and distrusts those that lead elsewhere.
"""

from collections.abc import Coroutine
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.client.transport.endpoints import Endpoints
from kvd.client.transport.http_transport import HttpTransport, RawResponse
from kvd.net.cluster_identity import ClusterIdentity, read_identity

_log: Final = Logger()


class ClusterSurvey:
    """Compares the clusters of a client's configured endpoints, once."""

    def __init__(self, transport: HttpTransport, endpoints: Endpoints) -> None:
        self._transport = transport
        self._endpoints = endpoints
        self._may_start = True
        self._queries: list[Deferred[None]] = []

    def record_served(self, response: RawResponse) -> None:
        """
        Start the survey, if this is the first response that needed a leader.

        A member of the cluster from before a restore has no leader, so it cannot make
        the client distrust the restored cluster.
        """
        if not self._may_start or read_identity(response) is None:
            return
        self._may_start = False
        others = [
            url
            for url in self._endpoints.in_retry_order
            if url != response.endpoint and self._endpoints.is_configured(url)
        ]
        if others:
            self._start(self._survey(response.endpoint, others))

    def close(self) -> None:
        """Cancel the queries that are in flight, and start no others."""
        self._may_start = False
        while self._queries:
            self._queries.pop().cancel()

    def _start(self, query: Coroutine[Any, Any, None]) -> None:
        # Any, as in the signature of fromCoroutine.
        self._queries.append(Deferred.fromCoroutine(query).addErrback(_end_query))

    async def _survey(self, served: str, others: list[str]) -> None:
        # Only a probe returns the first mark, which tells apart clusters with one ID.
        own = await self._transport.identify(served)
        if own is not None:
            for endpoint in others:
                self._start(self._compare(endpoint, served, own))

    async def _compare(self, endpoint: str, served: str, own: ClusterIdentity) -> None:
        found = await self._transport.identify(endpoint)
        if found is not None and found.differs_from(own):
            self._transport.distrust(endpoint)
            self._endpoints.record_identity(served, own)
            _log.warn(
                "{served} and {endpoint} belong to different clusters, so the client "
                "skips the latter; list the members of only one cluster",
                served=served,
                endpoint=endpoint,
            )


def _end_query(failure: Failure) -> None:
    failure.trap(CancelledError)
