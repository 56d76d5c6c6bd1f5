"""The table of thresholds that follow from ``disk-reserve-bytes``."""

import re
from pathlib import Path

import pytest

from kvd.config import Config
from kvd.replica import disk_reserve

SOURCE = Path(disk_reserve.__file__).with_name("disk_reserve.py").read_text()


def documented_mib(source):
    rows = re.findall(r"(?ms)^([A-Z]\w+): Final.*?(\d+) MiB\.", source)
    assert rows
    return {name: int(mib) for name, mib in rows}


def size_of(name, reserve_bytes):
    return getattr(disk_reserve, name).bytes_for(reserve_bytes)


def test_disk_thresholds_have_their_documented_default_sizes():
    for name, mib in documented_mib(SOURCE).items():
        assert size_of(name, Config().disk_reserve_bytes) == mib << 20, name


@pytest.mark.parametrize("reserve_bytes", [0, 1001, 64 << 20, 10 << 30])
def test_disk_thresholds_keep_their_order_for_any_reserve(reserve_bytes):
    activities, _ = SOURCE.split("# -- Differences")
    sizes = [size_of(name, reserve_bytes) for name in documented_mib(activities)]
    assert sizes == sorted(sizes, reverse=True)


def test_large_disk_reserve_does_not_stop_deletions_earlier():
    assert disk_reserve.CLEANUP_PROPOSALS.bytes_for(10 << 30) == 32 << 20
