"""
Reads and writes keys in clusters and files, for ``export`` and ``import``.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
