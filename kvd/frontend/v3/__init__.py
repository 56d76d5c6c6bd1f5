"""
The services of the v3 API, and its JSON gateway.

This package may import the layers below ``frontend``, and siblings that do not import
it.
"""
