"""
``kvctl check``: diagnoses a cluster and its surroundings, with advice for each problem.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
