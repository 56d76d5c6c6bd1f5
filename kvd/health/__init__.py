"""
Cluster health checks, shared by kvctl, the web UI and the probes.

This layer may import the layers below it. kvctl loads it, so it avoids slow imports.
"""
