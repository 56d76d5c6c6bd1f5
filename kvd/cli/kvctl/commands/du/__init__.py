"""
``kvctl du``: shows which key prefixes fill the store.

``scans`` reads the size of each key, ``prefixes`` ranks them, and ``command`` prints
the result. All of it runs in the client, so it also works with etcd.

This package may import ``apis`` and what lies below it, but no other command.
"""
