"""
kvd: an event-driven network daemon on Twisted that serves etcd's v2 and v3 APIs.

The subpackages form layers; see ``docs/design/architecture.rst``.
"""

__version__ = "27.2.7"
