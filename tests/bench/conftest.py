"""Adds ``bench`` to ``sys.path``, since it holds scripts and is not a package."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2] / "bench"))
