"""
``kvctl move``: moves a cluster's keys to another cluster while programs go on writing.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
