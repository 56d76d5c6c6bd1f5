"""
``kvctl import``: loads an export file into a cluster.

This package may import ``transfer`` and what lies below it, but no other command.
"""
