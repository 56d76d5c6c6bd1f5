"""Applies log entries to state machines: request envelope, registry and snapshots."""
