"""
The commands of ``--api 2``, which follow those of etcdctl 2.

This package may import ``apis`` and what lies below it, but no other command.
"""
