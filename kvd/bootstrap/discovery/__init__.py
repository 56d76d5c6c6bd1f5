"""
Finds the initial members through a discovery service or DNS SRV records.

This package may import the layers below ``bootstrap``.
"""
