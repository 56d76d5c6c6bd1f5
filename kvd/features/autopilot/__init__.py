"""
Autopilot: members bootstrap, join, and replace lost data without operator action.

Processes learn about each other through *surveys*, in which one process asks the others
for their status reports. ``docs/design/autopilot.rst`` states the safety rules, which
the code cites by number.

This package may import ``features.backup`` and the layers below ``features``.
"""
