"""Helpers that ``test_random.py`` shares with other tests."""

from __future__ import annotations

import os

EXAMPLES = int(os.environ.get("KVD_CONFORMANCE_EXAMPLES", "30"))
