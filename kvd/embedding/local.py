"""Creates v2 and v3 clients for a member in the same process."""

from collections.abc import Callable
from typing import Any

from kvd.client import ClientRequest, Limits
from kvd.client.transport.endpoints import normalize_endpoints
from kvd.client.v2 import Client
from kvd.client.v3 import Client as V3Client
from kvd.embedding.inprocess import ENDPOINT, InProcess
from kvd.server.service import KvdService
from kvd.store.v2.accounts import ROOT


def local_client(
    service: KvdService,
    *,
    user: str | bytes | None = ROOT,
    auth: tuple[str, str] | None = None,
    limits: Limits | None = None,
    observe: Callable[[str, ClientRequest], None] | None = None,
) -> Client:
    """
    Create a v2 client for a member in this process.

    The client does not use a socket. Requests wait for the member to start serving, up
    to the timeout in ``limits``. They fail with :class:`kvd.client.NoResponse` if the
    member is not serving by then, or has stopped.

    It also differs from a network client in these ways:

    * While the member is stopping, in-flight requests complete, and new ones fail.
      Watches keep waiting until you close the client.
    * Responses always arrive in a later reactor iteration, so a loop of requests cannot
      starve other work.
    * The member does not limit the number of in-process requests, so that no other
      client can crowd them out. Limit them in your application.
    * The client never connects to other members, even after ``sync()``. To reach the
      cluster while your own member is down, create a separate network client.
    * With a ``user`` that kvd does not know, the client is anonymous.

    :param user: the user to act as if authentication is enabled, or None for a guest.
        No password is needed, because this process already has access to the member's
        data. Bytes, such as a cred avatar ID, must be UTF-8.
    :param auth: a user name and password to use instead. The member verifies them as
        usual.
    :raises TypeError: ``user`` is not a name, such as cred's ``ANONYMOUS``.
    :raises ValueError: ``user`` is empty, or is not valid UTF-8.
    """
    return _make_client(
        Client, service, user, auth=auth, limits=limits, observe=observe
    )


def v3_client(
    service: KvdService,
    *,
    user: str | bytes | None = ROOT,
    **options: Any,  # noqa: ANN401 -- passed to the client
) -> V3Client:
    """
    Create a v3 client for a member in this process. See :func:`local_client`.

    :param options: arguments for :class:`kvd.client.v3.Client`, such as ``namespace``.
    """
    return _make_client(V3Client, service, user, **options)


def _make_client[AnyClient: (Client, V3Client)](
    client_class: Callable[..., AnyClient],
    service: KvdService,
    user: str | bytes | None,
    **options: Any,  # noqa: ANN401 -- passed to the client
) -> AnyClient:
    # Use the member's advertised URLs as endpoints. ``client.sync()`` discovers those
    # URLs, and the in-process transport rejects any endpoint that it was not given.
    endpoints = normalize_endpoints(service.config.advertise_client_urls) or (ENDPOINT,)
    http = InProcess(
        service.calls, clock=service.reactor, endpoints=endpoints, user=user
    )
    return client_class(service.reactor, endpoints, http=http, **options)
