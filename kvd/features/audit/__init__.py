"""
The audit log. ``log`` writes it, and ``v2`` and ``v3`` record the requests of each API.

This package may import the layers below ``features``.
"""
