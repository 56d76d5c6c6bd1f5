"""Validates the header fields of HTTP/2 requests (RFC 9113 8.2 and 8.3)."""

import re
from typing import Final

from kvd.net.http2.header_decoder import FIELD_OVERHEAD_BYTES, Field
from kvd.net.http2.stream import RequestHeaders

# A valid header field name: a lowercase token (RFC 9113 8.2.1, RFC 9110 5.1).
_NAME: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9a-z]+")
# These characters are forbidden in header values, because they could inject lines when
# the headers are converted to HTTP/1.
_NOT_IN_VALUE: Final = re.compile(rb"[\0\r\n]")
_BLANK: Final = b" \t"
_CONNECTION_FIELDS: Final = frozenset(
    (
        b"connection",
        b"proxy-connection",
        b"keep-alive",
        b"transfer-encoding",
        b"upgrade",
    )
)
_LENGTH_DIGITS_MAX: Final = 18

TIMEOUT: Final = b"grpc-timeout"
"""
The only header that varies between a client's gRPC calls to one method.

Go's client sends the remaining time, which differs on every call. The header cache
therefore ignores this field.
"""

_VALID_TIMEOUT: Final = re.compile(rb"[0-9]{1,8}[HMSmun]")


class MalformedRequestError(Exception):
    """Raised for invalid request headers. Only the affected stream is reset."""


def find_grpc_timeout(fields: list[Field]) -> bytes:
    """
    Return the last ``grpc-timeout`` value, or ``b""`` if it is missing or invalid.
    """
    timeout = b""
    for name, value in fields:
        if name == TIMEOUT:
            timeout = value
    return timeout if _VALID_TIMEOUT.fullmatch(timeout) else b""


def check_fields(fields: list[Field]) -> None:
    """
    Validate the regular fields of request headers or trailers.

    :raises MalformedRequestError: a field is not allowed.
    """
    for name, value in fields:
        if not _NAME.fullmatch(name) or name in _CONNECTION_FIELDS:
            raise MalformedRequestError
        if value and (
            _NOT_IN_VALUE.search(value) or value[0] in _BLANK or value[-1] in _BLANK
        ):
            raise MalformedRequestError
        if name == b"te" and value != b"trailers":
            raise MalformedRequestError


def parse_request_headers(fields: list[Field]) -> RequestHeaders:  # noqa: C901 -- one pass checks RFC 9113 8.2 and 8.3
    """
    Build a request's headers from its decoded fields, including pseudo-headers.

    :raises MalformedRequestError: the fields are not a valid request.
    """
    method = scheme = path = authority = host = b""
    has_authority = False
    regular = 0
    for name, value in fields:
        if not name.startswith(b":"):
            break
        regular += 1
        if _NOT_IN_VALUE.search(value):
            raise MalformedRequestError
        if name == b":method" and not method:
            method = value
        elif name == b":path" and not path:
            path = value
        elif name == b":scheme" and not scheme:
            scheme = value
        elif name == b":authority" and not has_authority:
            authority = value
            has_authority = True
        else:
            raise MalformedRequestError
    rest = fields[regular:]
    check_fields(rest)
    length = -1
    size = len(path) + len(authority)
    for name, value in rest:
        size += len(name) + len(value) + FIELD_OVERHEAD_BYTES
        if name == b"content-length":
            declared = _parse_content_length(value)
            if length not in {-1, declared}:
                raise MalformedRequestError
            length = declared
        elif name == b"host":
            host = value
    if method == b"CONNECT":
        if scheme or path or not authority:
            raise MalformedRequestError
    elif not (method and scheme and path):
        raise MalformedRequestError
    return RequestHeaders(
        method=method,
        path=path,
        authority=authority or host,
        fields=rest,
        length=length,
        size=size,
    )


def _parse_content_length(value: bytes) -> int:
    if not value.isdigit() or len(value) > _LENGTH_DIGITS_MAX:
        raise MalformedRequestError
    return int(value)
