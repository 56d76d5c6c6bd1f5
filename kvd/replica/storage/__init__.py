"""The durable storage of a member: the append-only log, snapshots and recovery."""
