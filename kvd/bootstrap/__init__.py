"""
Gives a member its identity and its first Raft log entries, in a new cluster or in an
existing one.

This layer may import ``client``, which discovery uses, and the layers below it.
"""
