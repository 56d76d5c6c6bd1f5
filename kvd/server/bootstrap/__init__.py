"""
Gives a member its identity and its first Raft log entries, in a new cluster or in an
existing one.

This package may import the layers below ``server``, and siblings that do not import it.
"""
