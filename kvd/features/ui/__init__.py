"""
The web UI: its static files and the private API that they call.

This package may import the layers below ``features``.
"""
