"""
Gives a member its identity and its first Raft log entries, in a new cluster or in an
existing one.

``start`` chooses how the member starts. ``discovery`` finds the initial members, and
``disaster_recovery`` handles a start after a restore or with ``force-new-cluster``.

This layer may import ``client``, which discovery uses, and the layers below it.
"""
