"""
``kvctl check``: diagnoses the cluster, disks, clocks, DNS and TLS, and suggests fixes.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
