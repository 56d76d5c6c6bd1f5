"""The errors of the v3 API, which are recognized by their message text."""

from typing import Final

from kvd.client.errors import RequestRejected
from kvd.client.transport.http_transport import RawResponse
from kvd.net.client_protocol import (
    ErrorKind,
    error_kind,
    is_basic_challenge,
    parse_error,
)


class Compacted(RequestRejected):
    """The requested revision has been compacted."""


class LeaseNotFound(RequestRejected):
    """The lease does not exist or has expired."""


class PermissionDenied(RequestRejected):
    """
    The user does not have the required permission.

    With kvd as the server, the message names the user, the key and that permission.
    """


class NoSpace(RequestRejected):
    """
    The storage quota is exceeded. Writes fail until keys are deleted or it is raised.

    With ``compact-near-quota: false``, and on etcd, the history must be compacted too.
    """


class AuthenticationFailed(RequestRejected):
    """The user name or password is wrong."""


_ERROR_CLASSES: Final[dict[ErrorKind | None, type[RequestRejected]]] = {
    ErrorKind.COMPACTED: Compacted,
    ErrorKind.UNKNOWN_TIME: Compacted,
    ErrorKind.LEASE_NOT_FOUND: LeaseNotFound,
    ErrorKind.PERMISSION_DENIED: PermissionDenied,
    ErrorKind.NO_SPACE: NoSpace,
    ErrorKind.AUTHENTICATION_FAILED: AuthenticationFailed,
}
_HINTS: Final = {
    "CommonName": "use a certificate without a common name",
    "404 page not found": "check that enable-grpc-gateway is set on the server",
    "Not Found": "check that enable-grpc-gateway is set on the server",
}
"""
Advice that is appended to an error message that contains the given text.

These plain-text errors mean that the request never reached the server's JSON gateway.
"""


def make_request_error(status: int, message: str, code: int = 0) -> RequestRejected:
    """Create the RequestRejected subclass that matches an error message."""
    error_class = _ERROR_CLASSES.get(error_kind(message), RequestRejected)
    return error_class(status, message, code)


def parse_error_response(response: RawResponse) -> RequestRejected:
    """Parse an error response, which is JSON or plain text."""
    if is_basic_challenge(response.status, response.headers):
        return AuthenticationFailed(
            response.status,
            "the endpoint requires a valid user name and password (check auth=)",
        )
    message, code = parse_error(response.body)
    if code:
        return make_request_error(response.status, message, code)
    hints = [f" ({hint})" for text, hint in _HINTS.items() if text in message]
    return RequestRejected(response.status, message + "".join(hints))
