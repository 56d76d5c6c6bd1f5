"""Tests for ``kvctl check`` without a running member."""

import json
import socket
from types import SimpleNamespace

import pytest

from kvd.cli.kvctl.commands.check import command
from kvd.health import health
from kvd.health.survey import Survey
from tests.unit.cli.kvctl.conftest import run_kvctl
from tests.unit.cli.kvctl.observations import healthy_observation

UNREACHABLE = ("--endpoints", "http://127.0.0.1:1")


@pytest.fixture(autouse=True)
def mounts(tmp_path, monkeypatch):
    """
    Pretend that the temporary directory is on a disk (Debian 13 uses tmpfs for /tmp).
    """
    file = tmp_path / "mounts"
    file.write_text("1 1 8:1 / / rw - ext4 /dev/sda1 rw\n")
    monkeypatch.setattr(command, "MOUNTINFO", str(file))
    return file


def run_check(*words):
    result = run_kvctl("-o", "json", *words)
    assert result.err == ""
    return result.status, json.loads(result.out)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (("--cert-file", "/none"), "needs both --cert and --key"),
        (
            ("--ca-file", "/none/such"),
            "cannot read /none/such: no such file or directory",
        ),
        (("--endpoints", "http://a b"), "://host:port"),
    ],
)
def test_invalid_flags_are_reported_along_with_other_findings(tmp_path, flags, message):
    status, findings = run_check(*flags, "check", "--data-dir", str(tmp_path))
    assert status == 1
    reported = {finding["check"]: finding["message"] for finding in findings}
    assert message in reported["flags"]
    assert "p99 write and fsync latency is" in reported["disk"]


def test_unreachable_endpoint_is_reported():
    status, findings = run_check(*UNREACHABLE, "check")
    assert status == 1
    (reported,) = [finding["message"] for finding in findings]
    assert reported == "http://127.0.0.1:1 is not responding: connection refused"


def test_check_gives_advice_about_lost_quorum_for_an_unresponsive_endpoint():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        _, findings = run_check("--endpoints", url, "--timeout", "0.2s", "check")
    (reported,) = findings
    assert "no response within" in reported["message"]
    assert (
        "docs/operations/disaster-recovery.rst, Majority failure" in reported["advice"]
    )


def test_check_reports_no_certificate_problem_for_an_unreachable_https_member():
    _, findings = run_check("--endpoints", "https://127.0.0.1:1", "check")
    assert {finding["check"] for finding in findings} == {"quorum"}


def test_check_inspects_the_parent_file_system_if_the_data_dir_is_missing(
    tmp_path, mounts
):
    mounts.write_text(f"{mounts.read_text()}2 1 0:2 / {tmp_path} rw - tmpfs none rw\n")
    file = tmp_path / "kvd.yml"
    file.write_text(f"data-dir: {tmp_path}/not/there/yet\n")
    _, findings = run_check(*UNREACHABLE, "check", "--config", str(file))
    (reported,) = [finding for finding in findings if finding["check"] == "disk"]
    assert "is on tmpfs" in reported["message"]
    assert reported["level"] == "problem"


def test_config_file_is_checked_without_contacting_the_cluster(tmp_path):
    """No member is running before the first start, and that must not be a problem."""
    file = tmp_path / "kvd.yml"
    file.write_text(f"data-dir: {tmp_path}/new\n")
    status, findings = run_check("check", "--config", str(file))
    assert status == 0
    assert {finding["check"] for finding in findings} <= {"config", "disk"}
    file.write_text("snapshot-count: many\n")
    assert run_check("check", "--config", str(file))[0] == 1


def test_default_output_is_plain_text_with_summary():
    result = run_kvctl(*UNREACHABLE, "check")
    assert result.status == 1
    assert result.out.startswith(
        "problem  quorum  http://127.0.0.1:1 is not responding"
    )
    assert result.out.endswith("0 ok, 0 warnings, 1 problem\n")


@pytest.mark.parametrize("leaders", [["", "", "1"], ["1"]])
def test_check_waits_for_an_election_in_progress(monkeypatch, leaders):
    monkeypatch.setattr(command, "ELECTION_POLL_SECONDS", 0)
    surveys = (Survey([healthy_observation("m1", leader=it)]) for it in leaders)
    collector = SimpleNamespace(list_members=list, survey=lambda _: next(surveys))
    (seen,) = command._survey_after_election(collector).observations
    assert seen.leader == "1"


def test_check_stops_waiting_for_an_election_that_takes_too_long(monkeypatch):
    monkeypatch.setattr(health, "ELECTION_SECONDS", 0)
    survey = Survey([healthy_observation("m1", leader="")])
    collector = SimpleNamespace(list_members=list, survey=lambda _: survey)
    assert command._survey_after_election(collector) is survey
