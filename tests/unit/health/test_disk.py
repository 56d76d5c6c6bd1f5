"""Tests for the fsync latency and file system checks."""

import os

import pytest

from kvd.health.disk import (
    PROBE_WRITES,
    check_data_dir,
    check_fsync_latency,
    check_members_disks,
    measure_fsync_latency,
)
from kvd.health.findings import Level
from tests.unit.cli.kvctl.observations import healthy_observation


class SteppingClock:
    """A fake clock that advances by a fixed amount on every call."""

    def __init__(self, seconds):
        self.seconds = seconds
        self.now = 0.0

    def __call__(self):
        self.now += self.seconds
        return self.now


def test_fsync_probe_makes_100_writes_and_removes_its_file(tmp_path):
    probed = measure_fsync_latency(str(tmp_path), SteppingClock(0.001))
    assert len(probed) == PROBE_WRITES
    assert os.listdir(tmp_path) == []


def test_fsync_probe_stops_at_its_deadline(tmp_path):
    assert len(measure_fsync_latency(str(tmp_path), SteppingClock(1.0))) < 5


def test_fsync_probe_removes_its_file_after_an_error(tmp_path, monkeypatch):
    def full(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fdatasync", full)
    with pytest.raises(OSError, match="No space"):
        measure_fsync_latency(str(tmp_path), SteppingClock(0.001))
    assert os.listdir(tmp_path) == []


def test_fsync_probe_file_has_a_tmp_suffix(tmp_path, monkeypatch):
    names = []
    monkeypatch.setattr(os, "fdatasync", lambda _: names.extend(os.listdir(tmp_path)))
    measure_fsync_latency(str(tmp_path), SteppingClock(0.001))
    assert all(name.endswith(".tmp") for name in names)


def test_fsync_probe_of_a_missing_directory_raises(tmp_path):
    with pytest.raises(FileNotFoundError):
        measure_fsync_latency(str(tmp_path / "none"), SteppingClock(0.001))


@pytest.mark.parametrize(
    ("slowest", "level"),
    [(0.002, Level.OK), (0.016, Level.OK), (0.05, Level.WARNING), (0.2, Level.PROBLEM)],
)
def test_fsync_latency_is_rated_by_its_p99(slowest, level):
    probed = [0.001] * 98 + [slowest] * 2
    assert check_fsync_latency("/srv", probed).level is level
    assert check_fsync_latency("/srv", [0.001] * 99 + [slowest]).level is Level.OK


def test_fsync_latency_is_rated_by_the_slowest_sample_if_there_are_few_samples():
    assert check_fsync_latency("/srv", [0.3]).level is Level.PROBLEM
    assert check_fsync_latency("/srv", [0.3, 0.1]).level is Level.PROBLEM


@pytest.mark.parametrize(
    ("kind", "free", "levels"),
    [
        ("ext4", 1 << 40, []),
        ("", 1 << 40, []),
        ("tmpfs", 1 << 40, [Level.PROBLEM]),
        ("nfs4", 1 << 40, [Level.WARNING]),
        ("ext4", 1 << 20, [Level.WARNING]),
    ],
)
def test_data_directory_on_tmpfs_is_an_error_and_on_nfs_or_low_space_a_warning(
    kind, free, levels
):
    assert [item.level for item in check_data_dir("/srv/kvd", kind, free)] == levels


def fsyncs(*counts):
    name = "etcd_disk_wal_fsync_duration_seconds_bucket"
    bounds = ("0.001", "0.016", "0.128", "+Inf")
    return {f"{name}{{le={b}}}": c for b, c in zip(bounds, counts, strict=True)}


@pytest.mark.parametrize(
    ("counts", "level", "words"),
    [
        ((99, 100, 100, 100), Level.OK, "1.0 ms"),
        ((0, 100, 100, 100), Level.OK, "16.0 ms"),
        ((0, 98, 100, 100), Level.PROBLEM, "128.0 ms"),
        ((0, 0, 0, 100), Level.PROBLEM, "more than 8 s"),
    ],
)
def test_member_fsync_latency_is_rated_by_its_histogram_bucket(counts, level, words):
    (finding,) = check_members_disks(
        [healthy_observation("m1", metrics=fsyncs(*counts))]
    )
    assert finding.level is level
    assert words in finding.message


def test_slow_disks_share_one_finding_with_a_lower_bound():
    fast, slow = fsyncs(100, 100, 100, 100), fsyncs(0, 0, 100, 100)
    findings = check_members_disks(
        [
            healthy_observation(name, metrics=metrics)
            for name, metrics in (("m1", slow), ("m2", fast), ("m3", slow))
        ]
    )
    assert [finding.message for finding in findings] == [
        "m2: p99 WAL fsync latency is at most 1.0 ms",
        "m1 and m3: p99 WAL fsync latency is high, from 16.0 ms to 128.0 ms",
    ]


def test_too_few_fsync_samples_raise_no_warning():
    """A slow fsync among the first ten is normal in a new cluster."""
    (finding,) = check_members_disks(
        [healthy_observation("m1", metrics=fsyncs(0, 9, 10, 10))]
    )
    assert finding.level is Level.OK
    assert "too few WAL fsyncs" in finding.message


def test_member_without_fsync_samples_gets_no_latency_rating():
    assert list(check_members_disks([healthy_observation("m1")])) == []
    assert (
        list(
            check_members_disks([healthy_observation("m1", metrics=fsyncs(0, 0, 0, 0))])
        )
        == []
    )
