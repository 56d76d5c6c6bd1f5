"""
The data directory: the WAL, snapshots, backups and crash recovery.

This package may import ``interfaces`` and the layers below it.
"""
