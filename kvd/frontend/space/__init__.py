"""
Keeps the stores of both APIs within the storage quota (``docs/design/quota.rst``).

This package may import the layers below ``frontend``.
"""
