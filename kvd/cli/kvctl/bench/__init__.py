"""
``kvctl bench``: generates load on a cluster and measures throughput and latency.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
