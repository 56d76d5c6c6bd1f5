"""
The proxy, which forwards client requests to members and stores only their URLs.

This package may import the layers below ``server``, and siblings that do not import it.
"""
