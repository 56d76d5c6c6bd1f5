"""
Assembles a member or a proxy from its components, and starts and stops it.

``service`` is the Twisted service of a member, and lists the services that it starts.
The mandatory ones are in ``member_services``. ``components`` creates everything that
needs the recovered data, including the backup and the web UI. ``service`` creates the
features that start earlier: the audit log, the metrics port and autopilot.

``options`` reads the options that ``kvd.config`` declares, and ``proxy`` forwards
requests to a cluster. ``http_api`` is the root Klein application, and the place to look
up a member's HTTP routes. ``v3_api`` assembles the gRPC services.

This is the only layer that knows every component. It may import the layers below it.
"""
