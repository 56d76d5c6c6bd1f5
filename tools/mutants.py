"""
Shows the small changes to a module that its tests do not notice.

``make mutants`` runs this script in an environment that has mutmut. It works on a copy
of the repository. The exit status is 0 however many mutants survive, because most of
them are harmless (see ``docs/design/test-suites.rst``).
"""

import argparse
import os
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

MUTMUT = Path(sys.executable).with_name("mutmut")
COPIED = ("kvd", "tests", "conf", "deploy", "docs", "proto", "twisted")
# mutmut has no command-line options for the module and its tests.
SETTINGS = """\
[mutmut]
source_paths = kvd
only_mutate = {module}
also_copy = {copied}
pytest_add_cli_args_test_selection = {tests}
# These double the run time. mypy or string.wrap shows most of what they would.
disable_mutation_types =
    argument.removal
    string.lower
    string.upper
# Collect the tests once per process. A second time, pytest escapes their IDs again.
process_isolation = forkserver
forkserver_warmup = import
preload_modules =
    hypothesis
    kvd.server.service
    kvd.testing
    pytest
    {module_name}
# pytest would warn that it is too late to rewrite the assertions of Hypothesis.
pytest_add_cli_args =
    --assert=plain
    -m not (slow or system or netns)
# The default lets an endless loop run for minutes.
timeout_multiplier = 2
timeout_constant = 10
use_git_change_detection = false
"""


def prepare_copy(directory: Path, module: Path, tests: list[str]) -> None:
    """Replace ``directory`` with a copy of the sources, configured for mutmut."""
    shutil.rmtree(directory, ignore_errors=True)
    for name in COPIED:
        shutil.copytree(name, directory / name, ignore=shutil.ignore_patterns("_build"))
    shutil.copy("pyproject.toml", directory)
    settings = SETTINGS.format(
        module=module,
        module_name=".".join(module.with_suffix("").parts),
        copied="\n    ".join(name for name in COPIED if name != "kvd"),
        tests="\n    ".join(tests),
    )
    (directory / "setup.cfg").write_text(settings)


def report(module: Path) -> None:
    """Print each mutant that no test has killed, and the totals."""
    # "mutmut show" would take a second for each mutant.
    from mutmut.mutation.diff_apply import get_diff_for_mutant  # noqa: PLC0415

    results = subprocess.check_output([MUTMUT, "results", "--all=true"], text=True)
    totals: Counter[str] = Counter()
    for line in results.splitlines():
        name, _, status = line.strip().partition(": ")
        if status == "not checked":
            continue
        totals[status] += 1
        if status != "killed":
            print(f"# {name}: {status}\n{get_diff_for_mutant(name, path=module)}\n")
    counts = ", ".join(f"{count} {status}" for status, count in totals.most_common())
    print(f"{module}: {totals.total()} mutants: {counts}")


def main() -> None:
    """Mutate the module that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("module", type=Path, help="a file in kvd")
    parser.add_argument("tests", nargs="+", help="test files or directories")
    parser.add_argument("--only", default="", help="parts of the functions' names")
    parser.add_argument("--workers", default="1", help="mutants to test at a time")
    options = parser.parse_args()
    if os.geteuid() == 0:
        sys.exit("mutants can delete the wrong files, so do not run them as root")
    directory = Path("build/mutants").absolute()
    prepare_copy(directory, options.module, options.tests)
    os.chdir(directory)
    patterns = [f"*{name}*" for name in options.only.split()]
    command = [MUTMUT, "run", "--max-children", options.workers, *patterns]
    # Standard output gets only the report, so that it can be saved.
    if subprocess.call(command, stdout=sys.stderr):
        sys.exit("mutmut failed; the tests must pass, and must call the module")
    report(options.module)


if __name__ == "__main__":
    main()
