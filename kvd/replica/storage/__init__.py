"""
The data directory: the WAL, snapshots, backups and crash recovery.

This package may import the layers below ``replica``, and siblings that do not import
it.
"""
