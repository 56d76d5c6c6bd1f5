"""Checks that code which writes to the real file system fsyncs what it creates."""

import os


def record_fsyncs(monkeypatch):
    """
    Return a set that gains ``(inode, content)`` for each fsync from now on.

    The content is a file's size, or one of the names in a directory.
    """
    synced = set()

    def record(descriptor):
        status = os.fstat(descriptor)
        try:
            contents = os.listdir(descriptor)
        except NotADirectoryError:
            contents = [status.st_size]
        synced.update((status.st_ino, content) for content in contents)

    monkeypatch.setattr(os, "fsync", record)
    monkeypatch.setattr(os, "fdatasync", record)
    return synced


def not_durable(file, root, synced):
    """Return the paths from ``file`` up to ``root`` that lack a necessary fsync."""
    needed = {file: file.stat().st_size}
    for path in (file, *file.parents):
        if root in path.parents:
            needed[path.parent] = path.name
    return [
        path
        for path, content in needed.items()
        if (path.stat().st_ino, content) not in synced
    ]
