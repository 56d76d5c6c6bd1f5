"""Request, result and error types shared by the web UI's API endpoints."""

from collections.abc import Mapping
from typing import Final

import attrs

from kvd.errors import KvdError

_DIGITS_MAX: Final = 19

type EndpointResult = dict[str, object]
"""The result of an endpoint, which is sent as JSON."""


class QueryError(KvdError):
    """
    An error response from an endpoint of the web UI.

    :ivar code: a machine-readable error code, such as ``not-found``.
    """

    def __init__(
        self, status: int, code: str, text: str, *, headers: bytes = b""
    ) -> None:
        super().__init__(text)
        self.status = status
        self.code = code
        self.headers = headers


def bad_request(text: str) -> QueryError:
    """Create the 400 error for an invalid query."""
    return QueryError(400, "bad-request", text)


@attrs.frozen
class Query:
    """The URL parameters of a request to an endpoint of the web UI."""

    params: Mapping[bytes, bytes]

    def int_param(self, name: str, default: int) -> int:
        """
        Return a URL parameter as an integer.

        :raises QueryError: the parameter is not a non-negative integer.
        """
        text = self.params.get(name.encode())
        if not text:
            return default
        if len(text) > _DIGITS_MAX or not text.isdigit():
            raise bad_request(f"{name} must be a non-negative integer.")
        return int(text)
