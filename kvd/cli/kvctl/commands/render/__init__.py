"""
``kvctl render``: keeps a file current from a template and v3 keys.

This package may import ``transfer`` and what lies below it, but no other command.
"""
