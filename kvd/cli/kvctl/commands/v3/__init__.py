"""
The v3 commands for keys and leases, which follow those of etcdctl 3.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
