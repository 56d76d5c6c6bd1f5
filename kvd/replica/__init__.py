"""
Drives Raft and the state machines, and connects them to the disk and to peers.

``node`` runs the Raft loop and accepts proposals and reads. ``apply`` passes committed
entries to the state machines. ``transport`` is the peer protocol, and ``storage`` holds
the WAL and the snapshots. ``spool`` buffers a snapshot on disk for a slow reader.
``node``, ``storage`` and ``transport`` know each other only through ``interfaces``.

This layer may import ``store`` and the layers below it.
"""
