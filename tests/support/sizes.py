"""
Chooses between the full size of an expensive example and a small one.

``make test``, ``make unit`` and ``make quick`` set ``TEST_SIZE=small``. All other runs
use full sizes.
"""

import os

_IS_SMALL = os.environ.get("TEST_SIZE") == "small"


def sized(full: int, *, small: int) -> int:
    """Return one of two sizes. The test must find its bug with either."""
    return small if _IS_SMALL else full


def random_runs(full: int) -> int:
    """Return the number of seeds or Hypothesis examples: all, or a quarter."""
    return sized(full, small=max(1, full // 4))
