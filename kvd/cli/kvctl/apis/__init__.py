"""
Calls the v2, v3 and members APIs for a command, as its flags direct.

This package may import everything in kvctl except ``transfer``, ``commands`` and
``program``.
"""
