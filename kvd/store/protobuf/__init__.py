"""
The protobuf messages of the v3 API and its Raft log entries, and their encoding.

This package may import no other part of kvd.
"""
