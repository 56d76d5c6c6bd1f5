"""
Opens TCP, Unix and TLS listeners by URL, and starts and stops them.

This package may import the layers below ``net``, and siblings that do not import it.
"""
