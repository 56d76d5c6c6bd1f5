"""Runs the sizing benchmark on real members, with a tiny store."""

import pytest

from bench import large
from tests.support.servers import Implementation, call_v3, cluster, kill_all

pytestmark = pytest.mark.slow


@pytest.mark.exhaustive
def test_sizing_benchmark_restarts_a_follower_and_adds_a_member(tmp_path, monkeypatch):
    monkeypatch.setattr(large, "QUIET_SECONDS", 0.1)
    case = large.SizingCase(
        0.0002, value_bytes=2000, is_shuffled=True, has_single_puts=True, members=3
    )
    *members, learner = servers = cluster(Implementation.KVD, tmp_path, 4)
    try:
        results = dict(large.measure_sizing(members, learner, case))
        stored = call_v3(learner, "kv/range", key="AA==", serializable=True)
    finally:
        kill_all(servers)
    assert int(stored["header"]["revision"]) > 100, "each key has its own revision"
    assert results["load, GB on disk"] > case.gigabytes
    assert results["restart, CPU seconds"] > 0
    assert results["new member, CPU seconds"] > 0
