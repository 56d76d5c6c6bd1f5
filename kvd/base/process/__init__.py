"""
Sets up the process: its clock, server log, resource limits and watchdog.

This package may import ``kvd.errors``, and siblings that do not import it.
"""
