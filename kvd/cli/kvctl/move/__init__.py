"""
``kvctl move``: migrates keys to another cluster while clients continue to write.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
