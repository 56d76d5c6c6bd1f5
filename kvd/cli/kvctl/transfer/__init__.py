"""
Keys out of clusters and files, and into them: ``kvctl export``, ``import``, and the stores of ``move``.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
