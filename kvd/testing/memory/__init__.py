"""
In-memory kvd clusters with virtual time, for testing applications that use kvd.

This package is in the top layer, and may import every layer below it.
"""
