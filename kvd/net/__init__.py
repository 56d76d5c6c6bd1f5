"""
Network protocols and listeners, independent of Raft and the stores.

``http`` and ``http2`` are the server side of HTTP, and ``http_client`` is the client
side. ``tls`` handles certificates and handshakes, and ``listeners`` opens ports.
``admission`` shares CPU time and memory among clients. ``endpoint``,
``client_protocol`` and ``retry_rules`` have what all clients share.

This layer may import ``kvd.config``, ``base`` and ``kvd.errors``.
"""
