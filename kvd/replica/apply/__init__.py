"""
Applies committed entries to the state machines, and combines their snapshots.

This package may import the layers below ``replica``. It is sans-IO.
"""
