"""
Process setup, timers and small data structures that every other layer can use.

``process`` configures the clock, the server log and resource limits. ``gocompat``
reproduces the behavior of Go's standard library where etcd's clients can observe it.
``disk`` is the file system interface, and ``atomic_file`` replaces a file durably.
``twisted_compat`` is the only module that uses private names of Twisted and pyOpenSSL.

This layer may import only ``kvd.errors``.
"""
