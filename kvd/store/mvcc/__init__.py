"""
The v3 store: keys with revisions (MVCC), transactions, watchers, leases and users.

This package may import the layers below ``store``, and siblings that do not import it.
It is sans-IO.
"""
