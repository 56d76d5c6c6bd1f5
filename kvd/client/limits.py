"""The limits of a client: connections, sizes, times."""

from __future__ import annotations

import attrs

from kvd.deprecation import renamed


@renamed(silent_seconds="watch_idle_seconds")
@attrs.frozen
class Limits:
    """
    The limits of one client; each has an error of its own when it is reached.

    :ivar connect_seconds: time limit for a connection; then the next endpoint is tried.
    :ivar request_seconds: time limit for the whole answer of one endpoint; a server takes up to
        7 s before it says that there is no quorum.
    :ivar watch_idle_seconds: time after which a watch that hears nothing asks whether the member
        is still there.
    :ivar body_bytes_max: maximum size of one answer.
    :ivar pending_max: requests under way, the watches' not counted.
    :ivar watches_max: watches that wait for an event.
    :ivar changes_max: changes that wait for the program in one watch of the v3 API; those of
        one answer may be more.
    :ivar idle_max: unused connections kept for each endpoint.
    :ivar idle_seconds: time for which they are kept.
    :ivar endpoints_max: given and discovered.
    :ivar release_seconds: timeout for releasing a lock, lease, claim or registration,
        and for closing the client, while the cluster is unreachable.

    .. versionadded:: 1.0
    """

    connect_seconds: float = 2.0
    request_seconds: float = 10.0
    watch_idle_seconds: float = 30.0
    body_bytes_max: int = 64 << 20
    pending_max: int = 1000
    watches_max: int = 1000
    changes_max: int = 1000
    idle_max: int = 8
    idle_seconds: float = 30.0
    endpoints_max: int = 64
    release_seconds: float = 3.0
