"""
Members, clients and virtual time in memory, for users' own tests.

This package is in the top layer, and may import every layer below it.
"""
