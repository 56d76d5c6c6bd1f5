"""Planted bugs in the handling of corruption, which the ordinary seeds must find."""

import pytest

from kvd.replica.storage import recovery, segments
from kvd.replica.storage.tail import START
from tests.simulator.scenarios.mutants_helpers import expect_in_ordinary_seeds

pytestmark = [pytest.mark.slow, pytest.mark.exhaustive]


def flips_bits(plan):
    return "bit_flip" in plan.faults


def test_simulator_finds_corrupt_last_record_truncated_as_torn(monkeypatch):
    """kvd 1.0 had no sync marker, and treated any invalid last record as torn."""
    monkeypatch.setattr(recovery, "last_synced_position", lambda names: START)
    monkeypatch.setattr(segments, "_is_torn_body", lambda *_: True)
    monkeypatch.setattr(segments, "_is_torn_header", lambda *_, **__: True)
    expect_in_ordinary_seeds("restart forgot", flips_bits)


def test_simulator_finds_recovery_that_skips_corrupt_records(monkeypatch):
    saves = segments.SegmentReader.read_records

    def without_errors(self, *, last):
        found = saves(self, last=last)
        return (item for item in found if not isinstance(item[1], Exception))

    monkeypatch.setattr(recovery, "last_synced_position", lambda names: START)
    monkeypatch.setattr(segments.SegmentReader, "read_records", without_errors)
    expect_in_ordinary_seeds("restart forgot", flips_bits)
