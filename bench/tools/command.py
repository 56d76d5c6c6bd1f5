"""The command ``python -m bench tools``."""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path

import attrs

from bench.conditions import etcd_version, has_v2, observe_machine, use_build
from bench.disks import RESULTS
from bench.report import ROOT, is_published_tool
from bench.table import BenchFailed
from bench.tools import (
    admin_rows,
    client_rows,
    http_rows,
    key_rows,
    team_rows,
    transfer_rows,
    v2_rows,
)
from bench.tools.results import table
from bench.tools.runner import Runner
from bench.tools.trial import Row
from kvd.testing import ServerFailed

# The rows of a setup share its store, so those that write much to it come last.
ROWS = [
    *key_rows.READS,
    *transfer_rows.ROWS,
    *http_rows.ROWS,
    *client_rows.ROWS,
    *admin_rows.ROWS,
    *team_rows.ROWS,
    *key_rows.WRITES,
    *v2_rows.ROWS,
]
# The sizes of the small and the large input, as shares of each row's full size.
FULL = (0.05, 1.0)
QUICK = (0.01, 0.1)
_ETCD_3_5 = ROOT / "build" / "etcd-3.5"


def select_rows(only: str, *, goals: bool, published: bool = False) -> list[Row]:
    """Return the rows whose names contain one of the alternatives in ``only``."""
    texts = only.lower().split("|")
    return [
        row
        for row in ROWS
        if any(text in row.name.lower() for text in texts)
        and (row.goal is not None or not goals)
        and (is_published_tool(row.name, row.goal) or not published)
    ]


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench tools",
        description="compare the CPU time of kvd's tools with that of their peers",
    )
    add = parser.add_argument
    add("--quick", action="store_true", help="use a tenth of the large input")
    add("--goals", action="store_true", help="run only the rows that have a goal")
    add("--published", action="store_true", help="run only the manual's rows")
    add(
        "--only",
        default="",
        metavar="TEXT",
        help="run only rows containing this text; separate alternatives with |",
    )
    add("--rounds", type=int, default=1, help="number of rounds per measurement")
    add(
        "--build",
        default="",
        metavar="DIR",
        help="take clients and servers from the native build in this directory",
    )
    add(
        "--etcd",
        type=Path,
        default=_ETCD_3_5,
        metavar="DIR",
        help="the directory of etcd, etcdctl and etcdutl; the default is "
        "build/etcd-3.5, which the v2 rows also use if this release lacks that API",
    )
    add(
        "--json",
        type=Path,
        default=RESULTS / "tools.json",
        metavar="FILE",
        help="write the times of all rounds to this file",
    )
    return parser.parse_args()


def main() -> int:
    arguments = _arguments()
    rows = select_rows(
        arguments.only, goals=arguments.goals, published=arguments.published
    )
    if not rows:
        print(f"no row name contains {arguments.only!r}", file=sys.stderr)
        return 2
    etcd = arguments.etcd.resolve()
    try:
        etcds = {
            "3": etcd,
            "2": etcd if has_v2(etcd_version(etcd / "etcd")) else _ETCD_3_5,
        }
    except (OSError, subprocess.CalledProcessError) as problem:
        print(f"cannot run etcd ({problem}); set --etcd DIR", file=sys.stderr)
        return 2
    build = use_build(arguments.build)
    # Otherwise a command's first run would include the compilation of its modules.
    package = Path(arguments.build or ROOT) / "kvd"
    subprocess.run([sys.executable, "-m", "compileall", "-q", package], check=True)
    describe_machine = observe_machine()
    with tempfile.TemporaryDirectory() as directory:
        shares = QUICK if arguments.quick else FULL
        runner = Runner(etcds, shares, arguments.rounds, Path(directory))
        try:
            results = runner.run(rows)
        except (BenchFailed, ServerFailed) as failed:
            print(failed, file=sys.stderr)
            return 1
    machine = describe_machine()
    saved = {
        "machine": attrs.asdict(machine) | {"quiet": machine.quiet},
        "build": attrs.asdict(build),
        "tools": [attrs.asdict(result) for result in results],
    }
    arguments.json.parent.mkdir(parents=True, exist_ok=True)
    arguments.json.write_text(json.dumps(saved, indent=1) + "\n")
    print(f"machine  {machine}\nkvd      {build}\n\n{table(results)}")
    for name, error in runner.failures.items():
        print(f"FAILED {name}: {error}")
    return 1 if runner.failures else 0
