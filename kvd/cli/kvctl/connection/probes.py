"""Finds a working member in advance, because a write can be sent only once."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Final

from kvd.cli.kvctl.connection.transport import BlockingTransport, ClientRequest
from kvd.cli.kvctl.errors import ClusterError
from kvd.net.endpoint import Endpoint
from kvd.net.retry_rules import PROBE_SECONDS, PROBE_TARGET, passes_probe

_LOCAL_TARGET: Final = "/version"
# A member or its proxy can respond like this, but so can any web server.
_INCONCLUSIVE: Final = frozenset({401, 403, 429})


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
