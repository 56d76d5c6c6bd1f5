"""Tests for the runner of ``make test`` and CI."""

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.pages import ROOT
from tests.support.polling import until
from tools import stages

MAKEFILE = f"""
good:
\t@echo good >> runs; echo noise; echo 'SKIPPED test_it - needs etcd'
\t@echo '..1000 passed, 1 skipped in 1.00s'; echo '$(MORE) passed in 2.00s'
flaky:
\t@echo flaky >> runs; echo 'the reason'; test -e fixed
waiting:
\t@timeout 600 sh -c 'until test -e fixed; do sleep 0.01; done'; echo waiting >> runs
fixing:
\t@touch fixed
busy:
\t@setsid -f sh -c 'ulimit -t 2; echo $$$$ > busy.pid; while :; do :; done'
\t@until test -s busy.pid && ! test -e /proc/$$(cat busy.pid); do sleep 0.1; done
daemon:
\t@setsid -f sh -c 'echo $$$$ > daemon.pid; exec sleep 600'
\t@until test -s daemon.pid; do sleep 0.01; done
endless: daemon
\t@sleep 600
test:
\t@{sys.executable} -c 'from tools import checks, stages; checks.CLEANUP_SECONDS = 0; \
checks.run_program(stages.main, "interrupted")' logs --lane endless
"""


@pytest.fixture
def run(tmp_path, monkeypatch, capsys, runs_checks):
    """Return the exit status, the output and the targets that have run since."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MAKEFLAGS", raising=False)
    Path("Makefile").write_text(MAKEFILE)

    def run(*arguments):
        Path("runs").write_text("")
        status = stages.main(["logs", *arguments])
        return status, capsys.readouterr().out, Path("runs").read_text().split()

    return run


def test_passing_stage_prints_its_totals_and_skipped_tests_only(run):
    status, output, _ = run("--lane", "good MORE=234")
    row, skipped = output.splitlines()
    assert status == 0
    assert row.startswith("good MORE=234  ok")
    assert row.endswith("1,234 passed, 1 skipped")
    assert skipped == "  SKIPPED test_it - needs etcd"


def test_failing_stage_shows_its_output_and_does_not_stop_the_others(run):
    status, output, runs = run("--lane", "flaky", "good")
    assert (status, runs) == (1, ["flaky", "good"])
    assert "flaky  FAILED" in output
    assert "the reason" in output
    assert "noise" not in output


def test_stage_waits_only_for_the_earlier_stages_of_its_lane(run):
    """The first stage can finish only while the other lane runs."""
    status, _, runs = run("--lane", "waiting", "flaky", "--lane", "fixing")
    assert (status, runs) == (0, ["waiting", "flaky"])


def test_table_includes_the_stages_of_an_earlier_run(run):
    run("--lane", "flaky:60")
    _, output, _ = run("--table", "--lane", "good:90")
    flaky, good, total = map(str.split, output.splitlines()[-3:])
    assert (flaky[:2], flaky[-1]) == (["flaky", "FAILED"], "1:00")
    assert (good[:2], good[-1]) == (["good", "ok"], "1:30")
    assert (total[0], total[-1]) == ("total", "2:30")


@pytest.mark.slow
def test_stage_over_its_budget_is_reported_and_passes(run):
    """The CPU time is spent by an orphan, which make does not account for."""
    status, output, _ = run("--table", "--lane", "busy:1", "--lane", "good:1")
    assert status == 0
    assert re.findall(r"^(\w+) +ok .*over budget$", output, re.MULTILINE) == ["busy"]


def is_daemon_running():
    return Path("/proc", Path("daemon.pid").read_text().strip()).exists()


def test_no_process_outlives_its_stage(run):
    assert run("--lane", "daemon")[0] == 0
    assert not is_daemon_running()


@pytest.mark.slow
@pytest.mark.usefixtures("run")
@pytest.mark.parametrize(
    ("send", "number"),
    [
        (os.kill, signal.SIGTERM),
        (os.kill, signal.SIGINT),
        (os.killpg, signal.SIGINT),
        (os.killpg, signal.SIGHUP),
        (os.killpg, signal.SIGKILL),
    ],
)
def test_interrupted_ci_leaves_no_process_running(send, number):
    shutil.copytree(ROOT / ".ci", ".ci")
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}
    with subprocess.Popen([".ci/run"], env=environment, start_new_session=True) as ci:
        until(lambda: Path("daemon.pid").exists() and Path("daemon.pid").read_text())
        send(ci.pid, number)
    assert ci.returncode != 0
    until(lambda: not is_daemon_running())
