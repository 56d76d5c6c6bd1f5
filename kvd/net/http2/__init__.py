"""
An HTTP/2 server: frames, streams, header compression and flow control.

This package may import the layers below ``net``, and siblings that do not import it.
"""
