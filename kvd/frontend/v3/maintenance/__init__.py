"""The Maintenance service: alarms, status, hashes and snapshots."""
