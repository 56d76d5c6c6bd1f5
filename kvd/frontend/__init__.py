"""
The APIs that a member serves to clients and operators.

``v2`` and ``v3`` implement etcd's APIs, and ``grpc`` carries v3 calls over HTTP/2.
``admin`` has what the APIs share, such as health and the audit log, and
``passwords`` checks passwords for both of them.
``metrics`` serves Prometheus, ``ui`` is the web UI, and ``checks`` evaluates the health
of a cluster. ``client_port`` screens HTTP requests before they are routed.

This layer may import ``replica`` and the layers below it.
"""
