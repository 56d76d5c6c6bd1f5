"""
The replicated member list, cluster version and feature level.

This package may import the layers below ``store``, and siblings that do not import it.
It is sans-IO.
"""
