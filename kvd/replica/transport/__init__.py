"""
The peer protocol: Raft messages, snapshots and RPCs between members, over AMP.

This package may import ``interfaces`` and the layers below it.
"""
