"""
Reads and writes the v3 store in etcd's bbolt database format.

This package may import the layers below ``store``, and siblings that do not import it.
It is sans-IO.
"""
