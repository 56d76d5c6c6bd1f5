"""The errors of the v3 API, which are recognized by their message text."""

from __future__ import annotations

import json
from typing import Final

from kvd.client.errors import RequestRejected
from kvd.client.http_transport import RawResponse


class Compacted(RequestRejected):
    """
    The requested revision has been compacted.

    .. versionadded:: 1.0
    """


class LeaseNotFound(RequestRejected):
    """
    The lease does not exist or has expired.

    .. versionadded:: 1.0
    """


class PermissionDenied(RequestRejected):
    """
    The user does not have the required permission.

    .. versionadded:: 1.0
    """


class NoSpace(RequestRejected):
    """
    The storage quota is exceeded. Writes fail until the alarm is cleared.

    .. versionadded:: 1.0
    """


class AuthenticationFailed(RequestRejected):
    """
    The user name or password is wrong.

    .. versionadded:: 1.0
    """


_ERROR_CLASSES: Final = {
    "required revision has been compacted": Compacted,
    "requested lease not found": LeaseNotFound,
    "permission denied": PermissionDenied,
    "database space exceeded": NoSpace,
    "authentication failed": AuthenticationFailed,
}
_UNAUTHENTICATED: Final = 16
_TOKEN_ERROR_MESSAGES: Final = (
    "invalid auth token",
    "user name is empty",
    "revision of auth store is old",
)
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
    kinds = (kind for text, kind in _ERROR_CLASSES.items() if text in message)
    return next(kinds, RequestRejected)(status, message, code)


def parse_error_response(response: RawResponse) -> RequestRejected:
    """
    Parse an error response, which is JSON or plain text.

    Streaming methods nest the error inside an ``error`` object.
    """
    try:
        document = json.loads(response.body)
        if isinstance(document.get("error"), dict):
            document = document["error"]
        code = document.get("grpc_code") or document["code"]
        return make_request_error(response.status, str(document["message"]), int(code))
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        message = response.body[:200].decode(errors="replace").strip()
    hints = [f" ({hint})" for text, hint in _HINTS.items() if text in message]
    return RequestRejected(response.status, message + "".join(hints))


def is_token_error(problem: RequestRejected) -> bool:
    """Return True if the request was rejected because of its auth token."""
    return problem.code == _UNAUTHENTICATED or any(
        text in problem.message for text in _TOKEN_ERROR_MESSAGES
    )


def is_token_error_on_stream_start(problem: RequestRejected) -> bool:
    """
    Return True if a new auth token may fix a stream that was rejected at its start.

    etcd before 3.4.20 and 3.5.5 reports an expired token as "permission denied".
    """
    return isinstance(problem, PermissionDenied) or is_token_error(problem)
