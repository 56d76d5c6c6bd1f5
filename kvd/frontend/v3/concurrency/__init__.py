"""
The Lock and Election services, which are built on keys, leases and watches.

This package may import the rest of ``frontend.v3``, and what that package may import.
"""
