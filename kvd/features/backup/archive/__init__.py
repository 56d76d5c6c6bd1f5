"""
Continuous backup to a directory or an S3 bucket, and the replay of such an archive.

``timelines`` defines the format, and ``stores`` reads and writes the objects.
``uploader`` writes the archive when ``schedule`` says so, but only while ``ownership``
finds that the archive belongs to this cluster. ``planner`` chooses the objects that a
restore needs, and ``replay`` applies them.

This package may import the layers below ``features``.
"""
