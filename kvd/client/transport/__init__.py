"""
Gets a request to a member: endpoints, connections, failure detection and failover.

This package is internal. It may import the client's errors and settings, and ``net``.
"""
