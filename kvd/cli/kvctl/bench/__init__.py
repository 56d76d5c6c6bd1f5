"""
``kvctl bench``: puts a load on a cluster and measures its answers.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
