"""
What the commands that copy keys share: their connection on :mod:`kvd.client`, the v2
and v3 stores, and the format of an export file.

This package may import everything in kvctl except ``commands`` and ``program``.
"""
