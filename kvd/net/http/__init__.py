"""
An HTTP/1.1 server that follows the behavior of Go's ``net/http``.

This package may import the layers below ``net``, and siblings that do not import it.
"""
