"""
Backups: saved on request, or continuously to an archive in a directory or an S3 bucket.

``uploader`` writes the archive when ``schedule`` says so, in the format of
``timelines``. ``routes`` serves ``kvctl backup save``, and ``data_dir_copy`` backs up a
data directory. ``restore`` loads every kind of backup. See ``docs/design/backup.rst``.

This package may import the layers below ``features``.
"""
