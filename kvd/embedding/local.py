"""Client for a member in the same process."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from kvd.client import Client, Limits, Request
from kvd.client.endpoints import endpoints_of
from kvd.client.v3 import Client as V3Client
from kvd.embedding.inprocess import ENDPOINT, InProcess
from kvd.server.service import KvdService
from kvd.v2.accounts import ROOT

AnyClient = TypeVar("AnyClient", Client, V3Client)


def local_client(
    service: KvdService,
    *,
    user: str | None = ROOT,
    auth: tuple[str, str] | None = None,
    limits: Limits | None = None,
    observe: Callable[[str, Request], None] | None = None,
) -> Client:
    """
    Make a client for a member that runs, or will run, in this process.

    Nothing goes over a socket. Requests wait until the member serves, for as long as
    ``limits`` let them; :class:`kvd.client.NoResponse` says that the member does not serve
    yet, or has stopped.

    :param user: the user whose rights the client has while authentication is on,
        without a password: this process has the member's files and memory anyway. None:
        a guest.
    :param auth: a name and a password instead, which are checked as those of any client.

    .. versionadded:: 1.0
    """
    return _client(Client, service, user, auth=auth, limits=limits, observe=observe)


def v3_client(
    service: KvdService,
    *,
    user: str | None = ROOT,
    **options: Any,  # noqa: ANN401 -- of several types
) -> V3Client:
    """
    Make a client of the v3 API, otherwise as :func:`local_client` does.

    :param options: arguments of :class:`kvd.client.v3.Client`, such as ``namespace``.

    .. versionadded:: 1.0
    """
    return _client(V3Client, service, user, **options)


def _client(
    kind: Callable[..., AnyClient],
    service: KvdService,
    user: str | None,
    **options: Any,  # noqa: ANN401 -- of several types
) -> AnyClient:
    # As ``client.sync()`` finds them in the members' list.
    endpoints = endpoints_of(service.config.advertise_client_urls) or (ENDPOINT,)
    http = InProcess(
        service.calls, clock=service.reactor, endpoints=endpoints, user=user
    )
    return kind(service.reactor, endpoints, http=http, **options)
