"""
The v3 commands for keys and leases, which follow those of etcdctl 3.

This package may import ``apis`` and what lies below it, but no other command.
"""
