"""
Runs the Twisted client in a thread, for the blocking and asyncio clients.

This package is internal. It may import ``recipes``, ``v3`` and the layers below them.
"""
