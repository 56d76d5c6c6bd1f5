"""
Keeps the stores of both APIs within the storage quota (``docs/design/v3-store.rst``).

This package may import the layers below ``frontend``.
"""
