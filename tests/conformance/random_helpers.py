"""The number of random examples to run."""

from __future__ import annotations

import os

EXAMPLES = int(os.environ.get("TEST_CONFORMANCE_EXAMPLES", "30"))
