"""
Copies of a data directory, which ``kvd backup`` makes.

``data_dir_copy`` makes a copy, ``origin`` records where it came from, and ``rotation``
deletes old copies.

This package may import ``archive`` and the layers below ``features``.
"""
