"""Header fields of gRPC calls: metadata and statuses."""

import re
from base64 import b64decode
from typing import Final

from kvd.net.http2.frames import HeaderFrame
from kvd.net.http2.header_decoder import Field
from kvd.net.http2.header_encoder import encode_field, encode_header_block
from kvd.store.mvcc.rpc_errors import Rejection

CONTENT_TYPE: Final = b"application/grpc"
STATUS: Final = b"grpc-status"

_TYPE_FIELD: Final = (b"content-type", CONTENT_TYPE)
_RESERVED_HEADERS: Final = frozenset(
    (b"te", b"content-type", b"content-length", b"host")
)
_ESCAPED: Final = re.compile(rb"[^ -$&-~]")

RESPONSE_HEADERS: Final = HeaderFrame(
    encode_header_block(200, [_TYPE_FIELD]), ends_stream=False
)
"""The HEADERS frame that starts a gRPC response."""

OK_TRAILERS: Final = HeaderFrame(encode_field(STATUS, b"0"), ends_stream=True)
"""The trailers of a successful call."""


def error_fields(rejection: Rejection) -> list[Field]:
    """Return the ``grpc-status`` and ``grpc-message`` fields for an error."""
    text = _ESCAPED.sub(lambda byte: b"%%%02X" % byte[0][0], rejection.text.encode())
    return [(STATUS, b"%d" % rejection.status), (b"grpc-message", text)]


def error_trailers(rejection: Rejection) -> HeaderFrame:
    """Encode the error trailers of a call whose response headers were already sent."""
    fields = [encode_field(name, value) for name, value in error_fields(rejection)]
    return HeaderFrame(b"".join(fields), ends_stream=True)


def trailers_only_error(rejection: Rejection) -> HeaderFrame:
    """Encode a Trailers-Only response, which consists of just an error status."""
    fields = [_TYPE_FIELD, *error_fields(rejection)]
    return HeaderFrame(encode_header_block(200, fields), ends_stream=True)


def read_metadata(fields: list[Field]) -> dict[str, bytes]:
    """
    Extract custom metadata from request headers. The first value of each name is used.

    :raises ValueError: a binary value is not valid base64.
    """
    metadata: dict[str, bytes] = {}
    for name, value in fields:
        if name not in _RESERVED_HEADERS and not name.startswith(b"grpc-"):
            key = name.decode("ascii")
            if key not in metadata:
                binary = name.endswith(b"-bin")
                metadata[key] = _from_base64(value) if binary else value
    return metadata


def _from_base64(value: bytes) -> bytes:
    """
    Decode the first of a header's comma-separated base64 values. Padding is optional.
    """
    first = value.partition(b",")[0].rstrip(b"=")
    return b64decode(first, validate=True, padded=False)
