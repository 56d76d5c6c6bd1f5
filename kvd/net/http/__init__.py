"""
An HTTP/1.1 server that follows the behavior of Go's ``net/http``.

``bridge`` and ``resources`` connect it to Klein applications.

This package may import the layers below ``net``, and siblings that do not import it.
"""
