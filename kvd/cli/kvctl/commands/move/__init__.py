"""
``kvctl move``: migrates the keys of a running cluster to another one.

This package may import ``transfer`` and what lies below it, but no other command.
"""
