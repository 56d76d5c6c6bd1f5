"""Tests for encoding and decoding the status reports that members exchange."""

import json
import re
from pathlib import Path

import pytest

from kvd import health
from kvd.errors import PeerError
from kvd.features.ui.member_report import METRICS, decode_report, encode_report
from tests.unit.features.ui.reports import NOW, ago, report


def known():
    return report(metrics={("a", (("To", "1f"),)): 1.5})


def test_member_report_round_trips_through_json():
    assert decode_report(encode_report(known())) == known()


@pytest.mark.parametrize(("sent", "leader"), [(31, "1f"), (0, "")])
def test_report_keeps_the_format_that_earlier_releases_exchange(sent, leader):
    document = {
        "now": NOW,
        "began": ago(3600),
        "role": "follower",
        "leader": sent,
        "term": 7,
        "commit": 1000,
        "applied": 1000,
        "restoring": False,
        "healthy": True,
        "store_is_full": False,
        "version": "3.5.21",
        "release": "1.0",
        "memory": 1 << 20,
        "sync_ms": None,
        "metrics": [["kvd_watches", [], 2]],
        "spans": [],
        "notes": [],
    }
    decoded = decode_report(json.dumps(document).encode())
    assert decoded == report(leader=leader, metrics={("kvd_watches", ()): 2})
    assert decoded.watch_count == 2
    assert json.loads(encode_report(decoded)) == document


def test_fields_of_other_releases_in_a_report_are_ignored():
    document = json.loads(encode_report(known()))
    document["spans"].append(["missed", 1, 0, 0, None])
    document["notes"].append([0, "elected", 1, 0])
    document["more"] = 1
    assert decode_report(json.dumps(document).encode()) == known()


@pytest.mark.parametrize(
    "wrong", [b"{", b"[]", b"{}", json.dumps({"now": None}).encode()]
)
def test_malformed_report_is_rejected(wrong):
    with pytest.raises(PeerError):
        decode_report(wrong)


@pytest.mark.parametrize("number", ["1e999", "1" + "0" * 300, "[" * 99_999])
def test_report_with_an_oversized_or_invalid_number_is_rejected(number):
    document = encode_report(known()).replace(b'"term":7', b'"term":' + number.encode())
    assert document != encode_report(known())
    with pytest.raises(PeerError):
        decode_report(document)


def test_non_finite_metric_values_in_a_report_are_dropped():
    document = encode_report(known()).replace(b"1.5", b"NaN")
    document = document.replace(b'"sync_ms":null', b'"sync_ms":-Infinity')
    notified = decode_report(document)
    assert (notified.metrics, notified.sync_ms) == ({}, None)


def test_report_times_are_shifted_by_the_clock_offset():
    moved = known().adjust_for_clock_offset(2000)
    assert (moved.now, moved.began) == (NOW - 2000, ago(3602))
    assert known().adjust_for_clock_offset(0) == known()


def test_report_has_every_metric_that_the_health_checks_read():
    """Otherwise kvctl check would find a problem that the web UI does not show."""
    files = Path(health.__file__).parent.glob("*.py")
    text = "".join(file.read_text() for file in files)
    read = {*re.findall(r'"((?:kvd|etcd)_\w+)"', text)}
    assert len(read) > 5
    assert read - METRICS == set()
