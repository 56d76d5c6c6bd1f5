"""
The optional features of a member. The layers below never name them.

``backup`` saves, archives and restores the data. ``autopilot`` manages the membership.
``ui`` is the web UI, ``audit`` the audit log, and ``metrics_port`` a separate port for
metrics and probes. ``kvd.server`` creates the ones that the configuration enables.

This layer may import ``bootstrap`` and the layers below it. Autopilot may import
``backup``; the other features are independent of each other.
"""
