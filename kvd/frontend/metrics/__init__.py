"""
The Prometheus metrics of a member and its process.

This package may import the layers below ``frontend``, and siblings that do not import
it.
"""
