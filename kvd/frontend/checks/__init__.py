"""Cluster health checks, shared by ``kvctl check`` and the web UI."""
