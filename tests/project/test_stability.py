"""
Released names do not disappear by accident (see ``docs/reference/stability.rst``).

Before a release, run this module to add the new names to ``released_names.txt``.
"""

import re
from importlib import import_module
from pathlib import Path

from kvd.cli.kvctl.commands import table
from kvd.cli.kvctl.commands.v2 import table as v2_table
from kvd.cli.kvctl.commands.v3 import table as v3_table
from kvd.config.options import BY_NAME, OLD_NAMES
from kvd.frontend.metrics.table import ETCD, OWN, PROCESS
from kvd.server.options.unsupported_options import UNSUPPORTED

RELEASED = Path(__file__).with_name("released_names.txt")
REFERENCE = Path(__file__).parents[2] / "docs/reference/python-api"


def current_names() -> set[str]:
    options = [*BY_NAME, *OLD_NAMES, *(option.name for option in UNSUPPORTED)]
    pages = "".join(page.read_text() for page in REFERENCE.glob("*.rst"))
    modules = re.findall(r"automodule:: (\S+)", pages)
    return {
        *(f"option {name}" for name in options),
        *(f"metric {metric.name}" for metric in (*ETCD, *OWN, *PROCESS)),
        *(f"kvctl {command.name}" for command in table.COMMANDS),
        *(f"kvctl --api 2 {command.name}" for command in v2_table.COMMANDS),
        *(f"kvctl --api 3 {command.name}" for command in v3_table.COMMANDS),
        *(
            f"python {module}.{name}"
            for module in modules
            for name in getattr(import_module(module), "__all__", ())
        ),
    }


def released_names() -> set[str]:
    return set(RELEASED.read_text().splitlines())


def test_released_options_metrics_commands_and_python_names_still_exist():
    kinds = {name.split()[0] for name in released_names()}
    assert kinds == {"option", "metric", "kvctl", "python"}
    missing = released_names() - current_names()
    assert not missing, "write their upgrade step; see docs/design/common-changes.rst"


if __name__ == "__main__":
    names = sorted(released_names() | current_names())
    RELEASED.write_text("".join(f"{name}\n" for name in names))
