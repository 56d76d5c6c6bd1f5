"""
kvctl's commands. ``table``, ``v2.table`` and ``v3.table`` declare them.

A command may import ``transfer``, ``apis`` and what lies below them, but no other
command.
"""
