"""
The APIs that a member serves to clients and operators.

``v2`` and ``v3`` implement etcd's APIs, and ``grpc`` carries v3 calls over HTTP/2.
``admin`` has what the APIs share, such as the health endpoints. ``passwords`` checks
passwords for both of them. ``writes`` proposes their writes, within the quota that
``space`` enforces. ``metrics`` serves Prometheus. ``client_port`` screens HTTP requests
before they are routed.

This layer may import ``health`` and the layers below it.
"""
