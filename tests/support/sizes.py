"""
Chooses between the full size of an expensive example and a small one.

``make test``, ``make unit``, ``make quick`` and CI set ``TEST_SIZE=small``, which also
leaves out the tests that are marked ``exhaustive``. All other runs use full sizes.
"""

import os

IS_SMALL = os.environ.get("TEST_SIZE") == "small"


def sized(full: int, *, small: int) -> int:
    """Return one of two sizes. The test must find its bug with either."""
    return small if IS_SMALL else full


def random_runs(full: int) -> int:
    """Return the number of seeds or Hypothesis examples: all, or a quarter."""
    return sized(full, small=max(1, full // 4))
