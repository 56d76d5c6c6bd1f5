"""
Assembles a member or a proxy from its components, and starts and stops it.

``service`` is the Twisted service of a member, and ``components`` creates its
components, including the optional features. ``options`` reads the configuration, and
``proxy`` forwards requests to a cluster. ``http_api`` is the root Klein application,
and the place to look up a member's HTTP routes.

This is the only layer that knows every component. It may import the layers below it.
"""
