"""
Copies keys between clusters (``move``), from a cluster to a file (``export`` and
``render``), or from files to a cluster (``import`` and ``apply``). The commands share
their stores and their connection, on :mod:`kvd.client`.

This package may import ``apis`` and what lies below it, but no other command.
"""
