"""
The v2 HTTP API: keys, watches, members, authentication and statistics.

This package may import the layers below ``frontend``, and siblings that do not import
it.
"""
