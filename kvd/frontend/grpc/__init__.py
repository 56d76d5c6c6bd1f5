"""
gRPC over HTTP/2 streams: message framing, deadlines and status codes.

This package may import the layers below ``frontend``, and siblings that do not import
it.
"""
