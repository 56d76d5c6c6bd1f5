"""The benchmark of the tools covers kvctl, and checks what it times."""

import re
from importlib.util import find_spec

import click
import pytest

from bench.report import ROOT
from bench.tools.admin_rows import NOT_TIMED
from bench.tools.command import ROWS, select_rows
from bench.tools.results import Times, ToolResult, table
from bench.tools.runner import Runner
from bench.tools.shell import Time
from bench.tools.trial import Row
from kvd.cli.kvctl.commands.table import COMMANDS as SHARED_COMMANDS
from kvd.cli.kvctl.program import Program
from tests.integration.conftest import require

ETCD = ROOT / "build" / "etcd-3.5"


def command_paths(group, context):
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from (f"{name} {it}" for it in command_paths(command, context))
        else:
            yield name


def commands_of(api):
    """Return kvctl's commands for an API version."""
    program = Program({})
    context = program.make_context("kvctl", ["--api", api, "help"])
    return set(command_paths(program, context))


def timed_commands(api):
    """Return the first word, and the first two, of each timed kvctl command."""
    steps = (step for row in ROWS if row.setup.api == api for step in row.ours)
    lines = (re.sub(r" -\S+", "", it.line) for it in steps if isinstance(it, Time))
    return {
        " ".join(words[:length])
        for program, *words in map(str.split, lines)
        if program in {"ctl", "kvctl"}
        for length in (1, 2)
    }


def test_each_kvctl_command_has_a_row_or_a_reason():
    shared = {command.name for command in SHARED_COMMANDS}
    only_v2 = {it for it in commands_of("2") if it.split()[0] not in shared}
    untimed = (commands_of("3") - timed_commands("3")) | (only_v2 - timed_commands("2"))
    assert untimed == NOT_TIMED.keys()


def test_row_names_are_unique():
    assert len({row.name for row in ROWS}) == len(ROWS)


def test_table_marks_missed_goal_and_superlinear_growth():
    small = Times(10, kvd=[0.1], peer=[0.1])
    good = ToolResult("good", "etcdctl", "3.5", 1.5, small, Times(100, [1.0], [1.0]))
    bad = ToolResult("bad", "etcdctl", "3.5", 1.5, small, Times(100, [3.0], [1.0]))
    *_, good_line, bad_line = table([good, bad]).splitlines()
    assert good_line.split()[4:] == ["1.00", "1.5", "1.00", "10.0", "10.0", "etcdctl"]
    assert "3.00  MISSED 1.5" in bad_line
    assert "TOO STEEP 30.0" in bad_line


@pytest.mark.slow
@pytest.mark.oracle
def test_rows_run_on_both_servers_and_wrong_output_fails_its_row(tmp_path):
    require((ETCD / "etcd").exists(), "etcd 3.5 (make tools)")
    require(find_spec("aetcd") is not None, "aetcd")
    wrong = Row("wrong", [Time("kvctl get none", "{value}")])
    rows = select_rows("kvctl watch|asyncio client: watch|gateway: watch", goals=True)
    runner = Runner({"3": ETCD}, (0.001, 0.002), 1, tmp_path)
    results = runner.run([wrong, *rows])
    assert list(runner.failures) == ["wrong"]
    assert [len(result.large.ratios) for result in results] == [1, 1, 1]
