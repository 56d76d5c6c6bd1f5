"""
Drives the Raft core, and serves proposals and linearizable reads.

This package may import the layers below ``replica``, and siblings that do not import
it.
"""
