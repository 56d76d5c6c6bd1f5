"""
Examines endpoints before a request is sent, because a write can be sent only once.

The probes find a working member, and check that the endpoints lead to one cluster.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from itertools import combinations
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Final

from kvd.cli.kvctl.connection.transport import (
    JSON,
    BlockingTransport,
    ClientRequest,
    EndpointResponse,
)
from kvd.cli.kvctl.errors import ClusterError
from kvd.net.cluster_identity import PROBES, ClusterIdentity, read_identity
from kvd.net.endpoint import Endpoint
from kvd.net.retry_rules import PROBE_SECONDS, PROBE_TARGET, passes_probe

_LOCAL_TARGET: Final = "/version"
# A member or its proxy can respond like this, but so can any web server.
_INCONCLUSIVE: Final = frozenset({401, 403, 429})
_COMPARED_ENDPOINTS_MAX: Final = 16
# How long a comparison waits for the other endpoints, once one has named its cluster.
_STRAGGLER_SECONDS: Final = 0.1


class MixedClusters(ClusterError):
    """One list of endpoints leads to two working clusters."""


def find_member(
    transport: BlockingTransport,
    endpoints: Sequence[Endpoint],
    seconds: float,
    needs_leader: bool,
) -> Endpoint:
    """
    Return the first endpoint that passes a probe within ``seconds``.

    The next endpoint is probed as soon as one fails or is late. If none passes, the
    result is the first that denied or throttled the probe, or else the first that
    responded at all, or else the first of the list.

    :param needs_leader: False if any member that responds will do.
    """
    target = PROBE_TARGET if needs_leader else _LOCAL_TARGET
    request = ClientRequest("GET", target, anonymous=True, is_probe=True)
    deadline = time.monotonic() + seconds
    results: SimpleQueue[tuple[Endpoint, int | None, bool]] = SimpleQueue()

    def probe(endpoint: Endpoint) -> None:
        status, has_passed = None, False
        with suppress(ClusterError):
            response = transport.send(endpoint, request, deadline)
            status, body = response.status, response.body
            has_passed = passes_probe(status, body) or b'"etcdserver"' in body
        results.put((endpoint, status, has_passed))

    untried, unfinished = [*endpoints], len(endpoints)
    inconclusive: list[Endpoint] = []
    failed: list[Endpoint] = []
    while unfinished and (remaining := deadline - time.monotonic()) > 0:
        if untried:
            Thread(target=probe, args=[untried.pop(0)], daemon=True).start()
        try:
            endpoint, status, has_passed = results.get(
                timeout=min(remaining, PROBE_SECONDS)
            )
        except Empty:
            if inconclusive and not untried:
                break
            continue
        unfinished -= 1
        if has_passed:
            return endpoint
        if status is not None:
            (inconclusive if status in _INCONCLUSIVE else failed).append(endpoint)
    return next(iter([*inconclusive, *failed, *endpoints]))


def send_identity_probes(
    transport: BlockingTransport, endpoint: Endpoint, deadline: float | None
) -> Iterator[EndpointResponse]:
    """Yield the response to each request that may reveal an endpoint's cluster."""
    for method, target, body in PROBES:
        kind = JSON if body else ""
        probe = ClientRequest(
            method, target, body or None, kind, anonymous=True, is_probe=True
        )
        yield transport.send(endpoint, probe, deadline)


def reject_mixed_clusters(
    transport: BlockingTransport,
    endpoints: Sequence[Endpoint],
    seconds: float,
    flag: str = "endpoints",
) -> None:
    """
    Fail if two endpoints lead to different clusters, and both would serve a request.

    An endpoint that is late or has no quorum does not count. After a restore, it may be
    a member of the old cluster, which must not keep anyone from using the new one.

    :param seconds: the timeout for each of the two rounds of probes.
    :param flag: the name of the flag that supplied the endpoints.
    :raises MixedClusters: naming the two endpoints.
    """
    found = _identify_all(transport, endpoints[:_COMPARED_ENDPOINTS_MAX], seconds)
    deadline = time.monotonic() + seconds

    @cache
    def has_quorum(endpoint: Endpoint) -> bool:
        probe = ClientRequest("GET", PROBE_TARGET, anonymous=True, is_probe=True)
        with suppress(ClusterError):
            response = transport.send(endpoint, probe, deadline)
            return passes_probe(response.status, response.body)
        return False

    for one, other in combinations(found, 2):
        if (
            found[one].differs_from(found[other])
            and has_quorum(one)
            and has_quorum(other)
        ):
            urls = " and ".join(sorted((one.url, other.url)))
            raise MixedClusters(
                f"{urls} belong to different clusters; list the members of only one "
                f"cluster in --{flag}"
            )


def _identify_all(
    transport: BlockingTransport, endpoints: Sequence[Endpoint], seconds: float
) -> dict[Endpoint, ClusterIdentity]:
    """Query endpoints concurrently, and return the identities that arrive promptly."""
    deadline = time.monotonic() + seconds
    results: SimpleQueue[tuple[Endpoint, ClusterIdentity | None]] = SimpleQueue()

    def identify(endpoint: Endpoint) -> None:
        identity = None
        with suppress(ClusterError):
            responses = send_identity_probes(transport, endpoint, deadline)
            identity = next(filter(None, map(read_identity, responses)), None)
        results.put((endpoint, identity))

    for endpoint in endpoints:
        Thread(target=identify, args=[endpoint], daemon=True).start()
    found, give_up = {}, deadline
    with suppress(Empty):
        for _ in endpoints:
            endpoint, identity = results.get(timeout=max(0, give_up - time.monotonic()))
            if identity is not None:
                found[endpoint] = identity
                give_up = min(give_up, time.monotonic() + _STRAGGLER_SECONDS)
    return found
