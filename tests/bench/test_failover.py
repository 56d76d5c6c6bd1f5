"""Tests that the failover benchmark notices lost and duplicated writes."""

from types import SimpleNamespace

import pytest

from bench.failover import Workload
from bench.table import BenchFailed
from kvd.client import Unacknowledged


def read_after_one_acknowledged_and_one_failed_write(version):
    def fail(*_):
        raise Unacknowledged(())

    found = SimpleNamespace(version=version) if version else None
    client = SimpleNamespace(put=lambda *_: None, get=lambda _: found)
    workload = Workload(client)
    workload.write()
    client.put = fail
    with pytest.raises(Unacknowledged):
        workload.write()
    workload.read()


@pytest.mark.parametrize("version", [1, 2])
def test_failed_write_may_or_may_not_be_applied(version):
    read_after_one_acknowledged_and_one_failed_write(version)


@pytest.mark.parametrize("version", [0, 3])
def test_lost_or_duplicated_write_fails_the_benchmark(version):
    with pytest.raises(BenchFailed, match=f"1 succeeded and {version} applied"):
        read_after_one_acknowledged_and_one_failed_write(version)
