"""
Decides whether a member is about to start on the right data directory.

A member that starts on the wrong one serves an empty or outdated store, and nothing in
that directory reveals the mistake. Each module therefore looks for other evidence:

* ``hidden_data``: the same settings can mean another directory, which has the data.
* ``mounts``: the disk that has the data is not mounted.
* ``owner``: the directory belongs to another user.

``contents`` reports what a directory holds, without opening its storage. Whether those
files are intact is for ``kvd.replica.storage`` to decide, and which member they make of
this process is for ``kvd.bootstrap``.

This package may import the layers below ``server``.
"""
