"""The refusals of the v3 API, told apart by their text."""

from __future__ import annotations

import json
from typing import Final

from kvd.client.errors import RequestRejected
from kvd.client.wire import RawResponse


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
"""Advice for answers that are plain text: no JSON gateway has seen the request."""


def make_rejection(status: int, message: str, code: int = 0) -> RequestRejected:
    """Make the error of a refusal: of its own class, if its text has one."""
    kinds = (kind for text, kind in _ERROR_CLASSES.items() if text in message)
    return next(kinds, RequestRejected)(status, message, code)


def parse_rejection(response: RawResponse) -> RequestRejected:
    """Parse a refusal; a stream's is one level deeper, and other answers are plain text."""
    try:
        document = json.loads(response.body)
        if isinstance(document.get("error"), dict):
            document = document["error"]
        code = document.get("grpc_code") or document["code"]
        return make_rejection(response.status, str(document["message"]), int(code))
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        message = response.body[:200].decode(errors="replace").strip()
    hints = [f" ({hint})" for text, hint in _HINTS.items() if text in message]
    return RequestRejected(response.status, message + "".join(hints))


def is_token_error(problem: RequestRejected) -> bool:
    """True if a new token may help: the request was not carried out."""
    return problem.code == _UNAUTHENTICATED or any(
        text in problem.message for text in _TOKEN_ERROR_MESSAGES
    )


def is_stream_token_error(problem: RequestRejected) -> bool:
    """
    True if a new token may help a stream that is refused at its beginning.

    etcd before 3.4.20 and 3.5.5 says that permission is denied, also where a token has ended.
    """
    return isinstance(problem, PermissionDenied) or is_token_error(problem)
