"""
Finds the initial members through a discovery service or DNS SRV records.

``initial_members`` is the entry point, which chooses between ``token`` and ``srv``.

This package may import ``identity`` and the layers below ``bootstrap``.
"""
