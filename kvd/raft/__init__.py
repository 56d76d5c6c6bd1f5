"""
The Raft consensus algorithm.

This layer is sans-IO: it uses no Twisted, clock, randomness, disk, thread or socket. It
may import ``kvd.errors`` and the sans-IO modules of ``base``.
"""
