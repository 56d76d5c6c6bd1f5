"""
The v2 store: the tree of keys, TTLs, watchers and users.

This package may import the layers below ``store``, and siblings that do not import it.
It is sans-IO.
"""
