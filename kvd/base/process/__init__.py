"""
The operating system's process around a member: its clock, log, limits and watchdog.
"""
