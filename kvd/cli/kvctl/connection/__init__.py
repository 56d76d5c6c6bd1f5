"""
Reaches a cluster: HTTP, TLS, DNS SRV records, and failover between endpoints.

This package may import kvctl's ``errors`` and ``jobs``, and the layers below ``cli``.
"""
