"""
The Maintenance service: alarms, status, hashes and snapshots.

This package may import the rest of ``frontend.v3``, and what that package may import.
"""
