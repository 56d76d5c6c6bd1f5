"""
``twistd kvd-when-leader``: runs a Twisted service on the elected leader of several
processes.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
