"""The number of random examples to run."""

import os

EXAMPLES = int(os.environ.get("TEST_CONFORMANCE_EXAMPLES", "30"))
