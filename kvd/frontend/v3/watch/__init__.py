"""
The Watch service, which streams changes to keys.

This package may import the rest of ``frontend.v3``, and what that package may import.
"""
