"""Libraries that a start does without, and their import once clients are served."""

from __future__ import annotations

import subprocess
import sys

import pytest

from kvd.process.late_imports import LATE_MODULES, LateImports

# Together they took a quarter of a start.
HEAVY = [
    "klein",
    "werkzeug",
    "treq",
    "prometheus_client",
    "twisted.names",
    "twisted.web.client",
    "twisted.web.http",
    "kvd.proxy",
    "kvd.client",
]
START = """
import sys
import twisted.scripts.twistd, kvd.tap, kvd.server.role, kvd.ports.tls
"""


def loaded_after(program: str) -> list[str]:
    program += f"\nprint(*(name for name in {HEAVY} if name in sys.modules))"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    return done.stdout.split()


def test_a_start_imports_no_heavy_library():
    assert loaded_after(START) == []


def test_requests_import_nothing_more_once_the_late_modules_are_there():
    served = "import kvd.api_v2.path_patterns, kvd.diagnostics.collector"
    late = f"""
import importlib
for name in {LATE_MODULES}:
    importlib.import_module(name)
before = set(sys.modules)
{served}
assert set(sys.modules) == before
"""
    assert loaded_after(START + late) == [
        "klein",
        "werkzeug",
        "prometheus_client",
        "twisted.web.http",
    ]


def test_modules_are_imported_one_after_the_other():
    loaded, jobs = [], []
    LateImports(["a", "b"], loaded.append, jobs.append).start()
    assert loaded == []
    (job,) = jobs
    job()
    assert loaded == ["a", "b"]


def test_a_stop_ends_the_imports_with_the_present_one():
    loaded = []

    def load(module):
        loaded.append(module)
        imports.stop()

    imports = LateImports(["a", "b"], load, lambda job: job())
    imports.start()
    assert loaded == ["a"]


def test_without_modules_there_is_no_thread():
    LateImports((), run=pytest.fail).start()
