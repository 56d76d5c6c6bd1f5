"""
Continuous backup to a directory or an S3 bucket, and point-in-time recovery from it.

See ``docs/design/backup.rst``. This package may import ``replica.node``,
``replica.apply``, ``replica.storage`` and the layers below ``replica``.
"""
