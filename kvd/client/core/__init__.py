"""
What the v2 and v3 clients share: timeouts, renewal, ownership and streams.

This package is internal. It may import ``transport``, but neither API nor a recipe.
"""
