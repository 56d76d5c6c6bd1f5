"""``check`` without a reachable member: it says so, and what it finds all the same."""

from __future__ import annotations

import json
import socket

import pytest

from kvd.cli.kvctl.check import command
from tests.cli.kvctl.conftest import typed

NOBODY = ("--endpoints", "http://127.0.0.1:1")


@pytest.fixture(autouse=True)
def mounts(tmp_path, monkeypatch):
    """The tests' folders are on a disk, also where /tmp is not, as in Debian 13."""
    file = tmp_path / "mounts"
    file.write_text("/dev/sda1 / ext4 rw 0 0\n")
    monkeypatch.setattr(command, "MOUNTS", str(file))
    return file


def found(*words):
    ended = typed("-o", "json", *words)
    assert ended.err == ""
    return ended.status, json.loads(ended.out)


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        (("--cert-file", "/none"), "KeyFile and CertFile must both be present"),
        (("--ca-file", "/none/such"), "open /none/such: no such file or directory"),
        (("--endpoints", "127.0.0.1:2"), "expected scheme://host:port"),
    ],
)
def test_flags_that_lead_nowhere_are_a_finding_beside_the_others(tmp_path, flags, said):
    status, findings = found(*flags, "check", "--data-dir", str(tmp_path))
    assert status == 1
    told = {each["about"]: each["seen"] for each in findings}
    assert said in told["flags"]
    assert "p99 write and fsync latency is" in told["disk"]


def test_each_endpoint_that_does_not_answer_is_told():
    status, findings = found(*NOBODY, "check")
    assert status == 1
    (told,) = [each["seen"] for each in findings]
    assert told == "http://127.0.0.1:1 is not responding: connection refused"


def test_a_member_that_waits_for_a_majority_is_not_sought_elsewhere():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        _, findings = found("--endpoints", url, "--timeout", "0.2s", "check")
    (told,) = findings
    assert told["seen"].endswith("exceeded header timeout")
    assert "docs/recovery.rst, Majority failure" in told["advice"]


def test_a_member_that_is_down_has_no_trouble_with_its_certificate():
    _, findings = found("--endpoints", "https://127.0.0.1:1", "check")
    assert {each["about"] for each in findings} == {"quorum"}


def test_a_folder_that_is_to_be_made_is_judged_by_where_it_would_be(tmp_path, mounts):
    mounts.write_text(f"/dev/sda1 / ext4 rw 0 0\nnone {tmp_path} tmpfs rw 0 0\n")
    file = tmp_path / "kvd.yml"
    file.write_text(f"data-dir: {tmp_path}/not/there/yet\n")
    _, findings = found(*NOBODY, "check", "--config", str(file))
    (told,) = [each for each in findings if each["about"] == "disk"]
    assert "is on tmpfs" in told["seen"]
    assert told["level"] == "problem"


def test_a_configuration_is_checked_before_the_first_start(tmp_path):
    """No member answers then, which is no problem."""
    file = tmp_path / "kvd.yml"
    file.write_text(f"data-dir: {tmp_path}/new\n")
    status, findings = found("check", "--config", str(file))
    assert status == 0
    assert {each["about"] for each in findings} <= {"config", "disk"}
    file.write_text("snapshot-count: many\n")
    assert found("check", "--config", str(file))[0] == 1


def test_without_json_it_is_for_reading():
    ended = typed(*NOBODY, "check")
    assert ended.status == 1
    assert ended.out.startswith("problem  quorum  http://127.0.0.1:1 is not responding")
    assert ended.out.endswith("0 ok, 0 warnings, 1 problem\n")
