"""
The proxy, which forwards TCP connections to members and stores only their URLs.

This package may import the layers below ``server``, and siblings that do not import it.
"""
