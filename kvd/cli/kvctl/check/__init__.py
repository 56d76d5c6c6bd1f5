"""
``kvctl check``: diagnoses a cluster and its surroundings, with advice for each problem.
"""
