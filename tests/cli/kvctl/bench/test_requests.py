"""Tests for the requests that each benchmark workload generates."""

from __future__ import annotations

from collections import Counter
from itertools import islice
from random import Random

from kvd.cli.kvctl.bench.command import generate_requests
from kvd.cli.kvctl.bench.keyspaces import V2Keyspace
from kvd.cli.kvctl.transport import Request

KEYS = V2Keyspace(None, "/bench")
WRITES = KEYS.write_requests(3, b"vvvv")


def sample_requests(kind, count, writes=WRITES):
    reads = KEYS.read_requests(len(writes), linearizable=kind == "quorum-get")
    return list(islice(generate_requests(kind, writes, reads, Random(1)), count))


def test_benchmark_preload_phase_sends_one_put_per_key():
    assert [
        Request("PUT", f"/v2/keys/bench/{number}", b"value=vvvv") for number in range(3)
    ] == WRITES


def test_put_workload_writes_every_key():
    assert set(sample_requests("put", 50)) == set(WRITES)


def test_read_workloads_send_gets_with_optional_quorum_flag():
    assert set(sample_requests("get", 9, WRITES[:1])) == {
        Request("GET", "/v2/keys/bench/0")
    }
    assert set(sample_requests("quorum-get", 9, WRITES[:1])) == {
        Request("GET", "/v2/keys/bench/0?quorum=true")
    }


def test_mixed_workload_is_80_percent_reads():
    methods = Counter(request.method for request in sample_requests("mixed", 10_000))
    assert 7_700 < methods["GET"] < 8_300
