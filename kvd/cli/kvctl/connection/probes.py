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
from kvd.net.client_core import PROBE_SECONDS, PROBE_TARGET, Endpoint

_LOCAL_TARGET: Final = "/version"


def find_member(
    transport: BlockingTransport,
    endpoints: Sequence[Endpoint],
    seconds: float,
    needs_leader: bool,
) -> Endpoint:
    """
    Return the first endpoint that passes a probe within ``seconds``.

    The next endpoint is probed as soon as one fails or is late. If none passes, the
    result is the first that responded at all, or else the first of the list.

    :param needs_leader: False if any member that responds will do.
    """
    target = PROBE_TARGET if needs_leader else _LOCAL_TARGET
    request = ClientRequest("GET", target, anonymous=True, is_probe=True)
    deadline = time.monotonic() + seconds
    results: SimpleQueue[tuple[Endpoint, int | None]] = SimpleQueue()

    def probe(endpoint: Endpoint) -> None:
        status = None
        with suppress(ClusterError):
            status = transport.send(endpoint, request, deadline).status
        results.put((endpoint, status))

    untried, unfinished, fallback = [*endpoints], len(endpoints), None
    while unfinished and (remaining := deadline - time.monotonic()) > 0:
        if untried:
            Thread(target=probe, args=[untried.pop(0)], daemon=True).start()
        with suppress(Empty):
            endpoint, status = results.get(timeout=min(remaining, PROBE_SECONDS))
            unfinished -= 1
            if status is not None:
                if status < 500:
                    return endpoint
                fallback = fallback or endpoint
    return fallback or endpoints[0]
