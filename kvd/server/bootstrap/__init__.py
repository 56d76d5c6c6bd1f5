"""The bootstrap of a member: its identity and its first log."""
