"""Heads of requests in HTTP/2: header fields, checked (RFC 9113, 8.2 and 8.3)."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from kvd.net.http2.header_decoder import FIELD_OVERHEAD_BYTES, Field

if TYPE_CHECKING:
    from kvd.net.http2.stream import StreamReceiver

# RFC 9113, 8.2.1. Also what a name may not be by RFC 9110: HTTP/1 would refuse it.
_NAME: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9a-z]+")
_NOT_IN_VALUE: Final = re.compile(rb"[\0\r\n]")  # what HTTP/1 ends a line with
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
_SLOT_BYTES: Final = 2 << 10


TIMEOUT: Final = b"grpc-timeout"
"""
The field in which calls of one client differ: Go's sends what is left of its patience,
another number each time. Apart from it their heads are equal, and judged once.
"""

_VALID_TIMEOUT: Final = re.compile(rb"[0-9]{1,8}[HMSmun]")


class MalformedRequestError(Exception):
    """Fields that are no request: its stream is reset, the connection goes on."""


class RequestHeaders:
    """
    The head of a request. Requests of one client with equal blocks share it.

    :ivar fields: regular ones, as sent.
    :ivar authority: host and port; of the ``host`` field if there is no other.
    :ivar length: length of the body as declared, -1 if it is not.
    :ivar places: number of places that a request takes among those of all clients; a long
        head is kept as long as its request, and takes more.
    :ivar is_frequent: the client may well send it again; it is remembered.
    :ivar receiver: takes the requests that begin so.
    :ivar context: object that the receiver has made of the fields.
    """

    receiver: StreamReceiver

    def __init__(
        self,
        *,
        method: bytes,
        path: bytes,
        authority: bytes,
        fields: list[Field],
        length: int,
        places: int = 1,
    ) -> None:
        self.method = method
        self.path = path
        self.authority = authority
        self.fields = fields
        self.length = length
        self.places = places
        self.is_frequent = False
        self.context: object = None


def find_grpc_timeout(fields: list[Field]) -> bytes:
    """Find the timeout among fields, the last of several; empty if it is not allowed."""
    timeout = b""
    for name, value in fields:
        if name == TIMEOUT:
            timeout = value
    return timeout if _VALID_TIMEOUT.fullmatch(timeout) else b""


def check_fields(fields: list[Field]) -> None:
    """
    Check regular fields, of a head or of trailers.

    :raises MalformedRequestError: one of them is not allowed.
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


def parse_request_headers(fields: list[Field]) -> RequestHeaders:
    """
    Make the head of a request of all its fields.

    :raises MalformedRequestError: they are none.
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
            declared = _length(value)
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
        places=1 + size // _SLOT_BYTES,
    )


def _length(value: bytes) -> int:
    if not value.isdigit() or len(value) > _LENGTH_DIGITS_MAX:
        raise MalformedRequestError
    return int(value)
