"""Drives Raft and the state machines, and connects them to the disk and to peers."""
