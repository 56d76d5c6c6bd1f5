"""
The KV service: ranges, puts, deletions, transactions and compaction.

This package may import the rest of ``frontend.v3``, and what that package may import.
"""
