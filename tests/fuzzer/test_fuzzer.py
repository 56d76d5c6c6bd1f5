"""
A short deterministic search, and the cases that longer searches have found.

The fuzzer runs in a subprocess, because it forks and plants bugs.
"""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
FOUND = Path(__file__).with_name("found")


def fuzz(*arguments: object) -> subprocess.CompletedProcess:
    return subprocess.run(
        [sys.executable, "-m", "tests.fuzzer", "--counted", *map(str, arguments)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        check=False,
    )


def test_short_adversarial_search_finds_no_harmful_client(tmp_path):
    result = fuzz("--seed", 1, "--cases", 25, "--output", tmp_path)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "25 cases" in result.stdout


def test_cases_that_the_fuzzer_has_found_are_harmless():
    result = fuzz("--replay", *sorted(FOUND.glob("*.json")))
    assert result.returncode == 0, result.stdout + result.stderr
