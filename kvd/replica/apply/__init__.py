"""
Applies committed entries to the state machines, and combines their snapshots.

This package may import the layers below ``replica``, and siblings that do not import
it. It is sans-IO.
"""
