"""
Copies keys between clusters (``move``), or between a cluster and a file (``export`` and
``import``). All three commands use the same stores, on :mod:`kvd.client`.

This package may import ``apis`` and what lies below it, but no other command.
"""
