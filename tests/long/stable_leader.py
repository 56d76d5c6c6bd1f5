"""
Checks that load alone neither unsettles the leader nor fails a request.

This takes ten minutes and several GB of memory, so it is not part of ``make test-all``.
Run it with ``make stable-leader``.
"""

from __future__ import annotations

import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, islice
from threading import Event

import pytest

from bench.v3_loads import KEYS, V3Client, h2load, key_of, load_keys
from kvd.store.protobuf import messages as pb
from tests.support.polling import until
from tests.support.servers import Implementation, cluster, kill_all, start_all, try_v3

SATURATION_SECONDS = 30
SNAPSHOT_BYTES = 10**9
VALUE = os.urandom(500_000)


@pytest.fixture
def members(tmp_path):
    options = {"quota-backend-bytes": 4 * SNAPSHOT_BYTES}
    members = cluster(Implementation.KVD, tmp_path, 3, **options)
    try:
        start_all(members)
        leader = members[0].leader_name()
        yield sorted(members, key=lambda member: member.name != leader)
    finally:
        kill_all(members)


def metric(member, name):
    found = re.search(rf"\n{name} (\S+)", member.fetch("/metrics")[2].decode())
    return float(found[1]) if found else 0


def write_and_read(member, done):
    """Return all responses of a client that never retries."""
    responses = []
    while not done.wait(0.1):
        responses += [try_v3(member, f"kv/{it}", key="YQ==") for it in ("put", "range")]
    return responses


@contextmanager
def expecting_stability(members):
    """Check the terms, the members' timeouts, and an ordinary client of each member."""
    term, done = metric(members[0], "kvd_raft_term"), Event()
    with ThreadPoolExecutor(len(members)) as pool:
        clients = [pool.submit(write_and_read, member, done) for member in members]
        try:
            yield
        finally:
            done.set()
    responses = [response for client in clients for response in client.result()]
    errors = [response for response in responses if "header" not in response]
    timeouts = sum(
        metric(member, f"etcd_server_{kind}_failed_total")
        for member in members
        for kind in ("proposals", "read_indexes")
    )
    elections = metric(members[0], "kvd_raft_term") - term
    print(f"\n{elections:g} elections; {len(errors)} of {len(responses)} failed")
    assert (errors, timeouts) == ([], 0)
    assert elections == 0


def test_leader_is_stable_under_saturation(members):
    def saturate(member, call):
        directory = member.location.directory
        h2load(member, directory, call, streams=256, seconds=SATURATION_SECONDS)

    load_keys(members[0], KEYS)
    calls = ("Put", "Range of 500 keys")
    with expecting_stability(members), ThreadPoolExecutor(6) as pool:
        for load in [pool.submit(saturate, m, call) for m in members for call in calls]:
            load.result()


def test_leader_is_stable_while_a_large_snapshot_is_saved_and_sent(members):
    *running, lagging = members
    lagging.stop()
    puts = (pb.PutRequest(key=key_of(number), value=VALUE) for number in count())
    with expecting_stability(running), V3Client(running[0].port) as client:
        while min(metric(it, "kvd_snapshot_bytes") for it in running) < SNAPSHOT_BYTES:
            client.call_each("KV/Put", islice(puts, 8))
        lagging.start()
        until(lambda: metric(lagging, "kvd_snapshot_bytes") >= SNAPSHOT_BYTES)
        lagging.wait_ready()
    lagging.wait_for_log("restoring state from the snapshot")
