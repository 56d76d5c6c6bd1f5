"""
``kvctl check``: diagnoses the cluster, disks, clocks, DNS and TLS, and suggests fixes.

This package may import ``apis`` and what lies below it, but no other command.
"""
