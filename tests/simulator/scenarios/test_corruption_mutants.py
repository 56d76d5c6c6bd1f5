"""Planted bugs in the handling of corruption, which the ordinary seeds must find."""

import pytest

from kvd.replica.storage import recovery, segments
from kvd.replica.storage.tail import START
from tests.simulator.scenarios.seeds_helpers import ENOUGH_TO_COUNT
from tests.simulator.simulation import plan_of, simulate

pytestmark = pytest.mark.slow


def first_problem():
    """Return the first problem in the seeds of ``make simulation`` that flip bits."""
    for seed in range(ENOUGH_TO_COUNT):
        if "bit_flip" in plan_of(seed).faults and (problem := simulate(seed).problem):
            print(f"seed {seed}: {problem}")
            return problem
    return ""


def test_simulator_finds_corrupt_last_record_truncated_as_torn(monkeypatch):
    """F2: kvd 1.0 had no sync marker, and treated any invalid last record as torn."""
    monkeypatch.setattr(recovery, "last_synced_position", lambda names: START)
    monkeypatch.setattr(segments, "_is_torn_body", lambda *_: True)
    monkeypatch.setattr(segments, "_is_torn_header", lambda *_, **__: True)
    assert "restart forgot" in first_problem()


def test_simulator_finds_recovery_that_skips_corrupt_records(monkeypatch):
    saves = segments.SegmentReader.read_records

    def without_errors(self, *, last):
        found = saves(self, last=last)
        return (item for item in found if not isinstance(item[1], Exception))

    monkeypatch.setattr(recovery, "last_synced_position", lambda names: START)
    monkeypatch.setattr(segments.SegmentReader, "read_records", without_errors)
    assert "restart forgot" in first_problem()
