"""
``kvctl apply``: makes a prefix equal to a directory, document or export, atomically.

This package may import ``transfer`` and what lies below it, but no other command.
"""
