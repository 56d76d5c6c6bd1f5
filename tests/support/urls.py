"""Opens URLs without leaking the connection of an error response."""

import urllib.request
from http.client import HTTPResponse
from io import BytesIO
from ssl import SSLContext
from urllib.error import HTTPError

from tests.support.polling import WAIT_TIMEOUT_SECONDS


class ErrorResponse(HTTPError):
    """An ``HTTPError`` that holds no connection, so nobody has to close it."""

    def __init__(self, error: HTTPError) -> None:
        super().__init__(error.url, error.code, error.reason, error.headers, None)
        # An unclosed HTTPError warns when it is collected, even without a connection.
        self.close()
        self.read = BytesIO(error.read()).read


def open_url(
    url: str | urllib.request.Request,
    body: bytes | None = None,
    *,
    timeout: float = WAIT_TIMEOUT_SECONDS,
    context: SSLContext | None = None,
) -> HTTPResponse:
    """
    Call ``urlopen``, and close the response if its status is an error.

    The ``HTTPError`` of ``urlopen`` is an open response. A test that expects or ignores
    it causes a ``ResourceWarning``, which fails whichever test is running when the
    error is collected.

    :raises HTTPError: the status is an error. Its ``read`` method returns the body.
    """
    try:
        return urllib.request.urlopen(url, body, timeout, context=context)  # noqa: TID251
    except HTTPError as error:
        with error:
            raise ErrorResponse(error) from None
