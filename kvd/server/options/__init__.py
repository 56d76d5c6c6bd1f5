"""
Reads a file, the environment and flags into one validated ``Config``.

This package may import the layers below ``server``, and siblings that do not import it.
"""
