"""Tests for ``kvctl check`` when no member is reachable."""

from __future__ import annotations

import json
import socket

import pytest

from kvd.cli.kvctl.check import command
from tests.cli.kvctl.conftest import typed

NOBODY = ("--endpoints", "http://127.0.0.1:1")


@pytest.fixture(autouse=True)
def mounts(tmp_path, monkeypatch):
    """
    Pretend that the temporary directory is on a disk (Debian 13 uses tmpfs for /tmp).
    """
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
def test_invalid_flags_are_reported_along_with_other_findings(tmp_path, flags, said):
    status, findings = found(*flags, "check", "--data-dir", str(tmp_path))
    assert status == 1
    told = {each["about"]: each["seen"] for each in findings}
    assert said in told["flags"]
    assert "p99 write and fsync latency is" in told["disk"]


def test_unreachable_endpoint_is_reported():
    status, findings = found(*NOBODY, "check")
    assert status == 1
    (told,) = [each["seen"] for each in findings]
    assert told == "http://127.0.0.1:1 is not responding: connection refused"


def test_unresponsive_endpoint_gets_lost_quorum_advice():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        _, findings = found("--endpoints", url, "--timeout", "0.2s", "check")
    (told,) = findings
    assert told["seen"].endswith("exceeded header timeout")
    assert "docs/recovery.rst, Majority failure" in told["advice"]


def test_unreachable_https_member_has_no_certificate_finding():
    _, findings = found("--endpoints", "https://127.0.0.1:1", "check")
    assert {each["about"] for each in findings} == {"quorum"}


def test_missing_data_dir_is_checked_by_its_parent_file_system(tmp_path, mounts):
    mounts.write_text(f"/dev/sda1 / ext4 rw 0 0\nnone {tmp_path} tmpfs rw 0 0\n")
    file = tmp_path / "kvd.yml"
    file.write_text(f"data-dir: {tmp_path}/not/there/yet\n")
    _, findings = found(*NOBODY, "check", "--config", str(file))
    (told,) = [each for each in findings if each["about"] == "disk"]
    assert "is on tmpfs" in told["seen"]
    assert told["level"] == "problem"


def test_config_file_is_checked_without_contacting_the_cluster(tmp_path):
    """No member is running before the first start, and that must not be a problem."""
    file = tmp_path / "kvd.yml"
    file.write_text(f"data-dir: {tmp_path}/new\n")
    status, findings = found("check", "--config", str(file))
    assert status == 0
    assert {each["about"] for each in findings} <= {"config", "disk"}
    file.write_text("snapshot-count: many\n")
    assert found("check", "--config", str(file))[0] == 1


def test_default_output_is_plain_text_with_summary():
    ended = typed(*NOBODY, "check")
    assert ended.status == 1
    assert ended.out.startswith("problem  quorum  http://127.0.0.1:1 is not responding")
    assert ended.out.endswith("0 ok, 0 warnings, 1 problem\n")
