"""
kvctl's commands. ``table``, ``v2.table`` and ``v3.table`` declare them.

A command may import ``apis`` and what lies below it, but no other command.
"""
