"""
``kvctl export``: copies the keys under a prefix to a file, atomically.

This package may import ``transfer`` and what lies below it, but no other command.
"""
