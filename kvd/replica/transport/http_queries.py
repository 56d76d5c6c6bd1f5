"""
Serves ``GET /members`` and ``GET /version`` on the peer port, as etcd does.

Clients that know only the peer URLs, such as Patroni with ``_etcd-server`` SRV records,
find the client URLs this way. A connection gets one response and is then closed. It is
subject to the same timeout and connection limit as a peer that has not completed its
handshake.
"""

from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from kvd.errors import PeerError
from kvd.store.membership import codec
from kvd.store.membership.cluster_info import ClusterInfo

HEADER_BYTES_MAX: Final = 8 << 10
"""Maximum size of an HTTP request's request line and headers on the peer port."""

NOT_FOR_CLIENTS: Final = (
    "received HTTP on the peer port; clients must connect to listen-client-urls"
)


def is_etcd_raft(request: bytes) -> bool:
    """Return whether a connection starts as those between etcd's members do."""
    return request.startswith((b"GET /raft/stream/", b"GET /raft/probing"))


def respond_to_get(
    request: bytes,
    cluster_info: Callable[[], ClusterInfo],
    version: Callable[[], bytes],
) -> tuple[bytes, bool] | None:
    """
    Build the response to a GET request, or return None if the request is incomplete.

    :param version: returns the JSON body of ``/version``, or nothing while starting.
    :returns: the response, and whether the path is one that the peer port serves.
    :raises PeerError: the request is too large.
    """
    if len(request) > HEADER_BYTES_MAX:
        raise PeerError(NOT_FOR_CLIENTS)
    if b"\n\r\n" not in request and b"\n\n" not in request:
        return None
    path = request.partition(b" ")[2].partition(b" ")[0].partition(b"?")[0]
    info = cluster_info()
    if path == b"/version":
        body = version()
    elif path == b"/members":
        members = [codec.record_as_etcd_json(record) for record in info.members]
        body = codec.dump_json(members) if members else b""
    else:
        return _error_response(HTTPStatus.NOT_FOUND, NOT_FOR_CLIENTS), False
    if not body:
        return _error_response(
            HTTPStatus.SERVICE_UNAVAILABLE, "the member is starting"
        ), True
    headers = f"application/json\r\nX-Etcd-Cluster-Id: {info.cluster_id:x}"
    return _http_response(HTTPStatus.OK, headers, body), True


def _error_response(status: HTTPStatus, text: str) -> bytes:
    return _http_response(status, "text/plain; charset=utf-8", f"{text}\n".encode())


def _http_response(status: HTTPStatus, type_and_headers: str, body: bytes) -> bytes:
    return (
        f"HTTP/1.1 {status:d} {status.phrase}\r\nContent-Type: {type_and_headers}\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    ).encode() + body
