"""
Cluster health checks, shared by ``kvctl check`` and the web UI.

This layer may import the layers below it. kvctl loads it, so it avoids slow imports.
"""
