"""
The peer protocol: Raft messages, snapshots and RPCs between members, over AMP.

This package may import the layers below ``replica``, and siblings that do not import
it.
"""
