"""
Cluster health checks, shared by ``kvctl check`` and the web UI.

This package may import the layers below ``frontend``, and siblings that do not import
it.
"""
