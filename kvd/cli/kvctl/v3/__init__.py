"""
The commands for keys and leases of the v3 API, as those of etcdctl 3.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
