"""Error responses of the JSON gateway, in the format of etcd's gateway."""

from typing import Final

from kvd.frontend.v3.long_responses import SHED_ERROR
from kvd.net.http.common_responses import JSON, RETRY_AFTER
from kvd.net.http.exchange import Response
from kvd.net.http.json_text import encode, quoted
from kvd.net.http.response_framing import REASONS
from kvd.store.mvcc.rpc_errors import Rejection, Status

DEADLINE_EXCEEDED: Final = Rejection(
    Status.DEADLINE_EXCEEDED, "context deadline exceeded"
)
INTERNAL: Final = Rejection(
    Status.INTERNAL, "internal error; see the server log for details"
)
_HTTP_STATUSES: Final = {
    Status.OK: 200,
    Status.CANCELLED: 408,
    Status.UNKNOWN: 500,
    Status.INVALID_ARGUMENT: 400,
    Status.DEADLINE_EXCEEDED: 504,
    Status.NOT_FOUND: 404,
    Status.ALREADY_EXISTS: 409,
    Status.PERMISSION_DENIED: 403,
    Status.RESOURCE_EXHAUSTED: 429,
    Status.FAILED_PRECONDITION: 400,
    Status.ABORTED: 409,
    Status.OUT_OF_RANGE: 400,
    Status.UNIMPLEMENTED: 501,
    Status.INTERNAL: 500,
    Status.UNAVAILABLE: 503,
    Status.DATA_LOSS: 500,
    Status.UNAUTHENTICATED: 401,
}


def error_response(rejection: Rejection) -> Response:
    """Build the JSON error response for a failed call, in etcd's format."""
    text = quoted(rejection.text)
    document = f'{{"error":{text},"message":{text},"code":{rejection.status:d}}}'
    return _build_error_response(rejection, encode(document))


def _build_error_response(rejection: Rejection, body: bytes) -> Response:
    # Only an overloaded server is worth retrying. Status 429 has other causes too, such
    # as an exceeded storage quota.
    headers = JSON + RETRY_AFTER if rejection == SHED_ERROR else JSON
    return Response(_HTTP_STATUSES[Status(rejection.status)], headers, body)


def stream_error_line(rejection: Rejection) -> bytes:
    """Build the final line of a failed stream, without a trailing newline."""
    status = _HTTP_STATUSES[Status(rejection.status)]
    return encode(
        f'{{"error":{{"grpc_code":{rejection.status:d},"http_code":{status},'
        f'"message":{quoted(rejection.text)},"http_status":"{REASONS[status]}"}}}}'
    )


def stream_error_response(rejection: Rejection) -> Response:
    """Build the HTTP response for a stream that failed before it sent anything."""
    return _build_error_response(rejection, stream_error_line(rejection))
