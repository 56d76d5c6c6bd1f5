"""
Administration that the APIs share: version, health, log level, membership changes
and the audit log.

This package may import the layers below ``frontend``, and siblings that do not import
it.
"""
