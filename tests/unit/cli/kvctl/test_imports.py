"""Checks that simple kvctl commands avoid slow imports, so that they start quickly."""

import importlib
import subprocess
import sys

import pytest

# Each of these takes about as long to import as everything a simple command needs.
HEAVY = [
    "attr",
    "twisted",
    "treq",
    "rich",
    "klein",
    "OpenSSL",
    "cryptography",
    "asyncio",
    "jinja2",
]
PROGRAM = f"""
import io, sys
from kvd.cli.kvctl import program
from kvd.cli.kvctl.streams import Streams

program.run(
    sys.argv[1:], {{}}, Streams(io.BytesIO(), io.StringIO(), io.StringIO())
)
print(*(name for name in {HEAVY} if name in sys.modules))
"""


@pytest.mark.parametrize(
    "line",
    [
        "--api 2 --endpoints unix:///none get /a",
        "--api 2 --endpoints unix:///none set /a 1",
        "--api 2 --no-sync --endpoints http://127.0.0.1:1/path,https://[::1]:1 rm /a",
        "--api 2 --ca-file /none watch /a",
        "--api 2 --endpoints unix:///none user add a:b",
        "--endpoints unix:///none member list",
        "--api 3 --endpoints unix:///none put a 1",
        "--api 3 --endpoints unix:///none role list",
        "help",
        "zz",
    ],
)
def test_basic_kvctl_commands_avoid_slow_imports(line):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *line.split()],
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout.strip() == ""


def test_v3_export_avoids_the_client_library():
    words = ["--endpoints", "unix:///none", "export", "-"]
    loaded = subprocess.check_output([sys.executable, "-c", PROGRAM, *words], text=True)
    assert "twisted" not in loaded


@pytest.mark.slow
def test_format_of_instances_loads_without_the_client_library():
    program = """
from kvd.base.process.lazy_imports import use_lazy_imports
use_lazy_imports()
import sys
from kvd.cli.kvctl.commands.v3 import drain
assert drain.parse_instance("web-1", b"host:80") and drain.DrainMarker("repair")
print(*sys.modules)
"""
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert "attr" in loaded
    assert "twisted" not in loaded


def test_only_render_imports_jinja2():
    words = ["--endpoints", "unix:///none", "apply", "/none", "/a/"]
    loaded = subprocess.check_output([sys.executable, "-c", PROGRAM, *words], text=True)
    assert "twisted" in loaded and "jinja2" not in loaded


@pytest.mark.parametrize(
    ("module", "unneeded"),
    [
        ("kvd.cli.backup", {"twisted", "OpenSSL"}),
        ("kvd.cli.restore", {"twisted", "OpenSSL"}),
        ("kvd.cli.kvctl.commands.backup", {"twisted", "google.protobuf"}),
    ],
)
def test_backup_commands_avoid_slow_imports(module, unneeded):
    program = f"import sys, {module}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert not unneeded & set(loaded.split())


def test_commands_run_with_the_garbage_collector_on():
    program = """
import gc
from kvd.cli.kvctl import __main__, program
program.print_help = lambda _: print(gc.isenabled())
__main__.main()
"""
    line = [sys.executable, "-c", program, "help"]
    assert subprocess.check_output(line, text=True) == "True\n"


def test_modules_on_the_list_of_slow_imports_exist_and_can_be_imported():
    for name in HEAVY:
        importlib.import_module(name)
