"""
Compares the CPU time of kvd's tools with that of the tools that etcd's users have.

A row is a list of steps for kvd, and another for the peer. Steps prepare an operation,
time it and check its result. Each row runs on a small and on a large input.

The large store has 100,000 random keys, or 10,000 where each key takes a request, and
the small one a twentieth of that. The Python clients' rows exclude their imports.
"""

from bench.tools.command import main

__all__ = ["main"]
