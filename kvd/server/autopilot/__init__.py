"""
Autopilot: members bootstrap, join, and replace lost data without operator action.

``docs/design/autopilot.rst`` states the safety rules, which the code cites by number.
This package may import the layers below ``server``, and siblings that do not import it.
"""
