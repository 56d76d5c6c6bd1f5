"""Compares the Lease service with a real etcd, call by call."""

import os
import time

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.conformance.calls import CallPair, CallSide
from tests.conformance.metrics_helpers import scrape_metrics
from tests.conformance.v3_leases_helpers import (
    ALIVE,
    ALL,
    DELETE,
    GRANT,
    LEFT,
    PUT,
    RANGE,
    REVOKE,
)
from tests.support.polling import until

pytestmark = pytest.mark.oracle
EXAMPLES = int(os.environ.get("TEST_CONFORMANCE_EXAMPLES", "30"))

MOST = 2**63 - 1

# Each table starts without leases or keys. A row is a method and its request.
TABLES = {
    "grant": [
        (GRANT, {"ID": 7, "TTL": 60}),
        (GRANT, {"ID": 7, "TTL": 60}),
        (GRANT, {"ID": 8, "TTL": 1}),
        (GRANT, {"ID": 9}),
        (GRANT, {"ID": 10, "TTL": -1}),
        (GRANT, {"ID": 11, "TTL": -(2**63)}),
        (GRANT, {"ID": 12, "TTL": 9_000_000_000}),
        (GRANT, {"ID": 13, "TTL": 9_000_000_001}),
        (GRANT, {"ID": 13, "TTL": MOST}),
        (GRANT, {"ID": -7, "TTL": 60}),
        (GRANT, {"ID": -(2**63), "TTL": 60}),
        (GRANT, {"ID": MOST, "TTL": 60}),
        (GRANT, {"ID": 7, "TTL": 9_000_000_001}),
    ],
    "revoke": [
        (REVOKE, {"ID": 7}),
        (REVOKE, {}),
        (GRANT, {"ID": 7, "TTL": 60}),
        (REVOKE, {"ID": 7}),
        (REVOKE, {"ID": 7}),
        (GRANT, {"ID": 7, "TTL": 60}),
        (PUT, {"key": b"b", "lease": 7}),
        (PUT, {"key": b"a", "lease": 7}),
        (PUT, {"key": b"c", "lease": 7}),
        (PUT, {"key": b"c"}),
        (REVOKE, {"ID": 7}),
        (RANGE, {"key": b"a", "range_end": b"z"}),
        (PUT, {"key": b"a", "lease": 7}),
    ],
    "time to live": [
        (LEFT, {"ID": 7}),
        (LEFT, {}),
        (LEFT, {"ID": 7, "keys": True}),
        (GRANT, {"ID": 7, "TTL": 9_000_000_000}),
        (LEFT, {"ID": 7, "keys": True}),
        (PUT, {"key": b"a", "lease": 7}),
        (LEFT, {"ID": 7}),
        (LEFT, {"ID": 7, "keys": True}),
        (DELETE, {"key": b"a"}),
        (LEFT, {"ID": 7, "keys": True}),
    ],
    "leases": [
        (ALL, {}),
        (GRANT, {"ID": 7, "TTL": 600}),
        (GRANT, {"ID": 8, "TTL": 60}),
        (GRANT, {"ID": -9, "TTL": 6000}),
        (ALL, {}),
        (REVOKE, {"ID": 8}),
        (ALL, {}),
    ],
    "keys of leases": [
        (PUT, {"key": b"a", "lease": 7}),
        (GRANT, {"ID": 7, "TTL": 60}),
        (GRANT, {"ID": 8, "TTL": 60}),
        (PUT, {"key": b"a", "lease": 7}),
        (PUT, {"key": b"a", "lease": 8}),
        (REVOKE, {"ID": 7}),
        (RANGE, {"key": b"a"}),
        (PUT, {"key": b"a", "ignore_lease": True, "value": b"new"}),
        (REVOKE, {"ID": 8}),
        (RANGE, {"key": b"a"}),
    ],
}


@pytest.fixture(scope="module")
def pair(lone_servers):
    pair = CallPair(*(server.port for server in lone_servers()))
    yield pair
    pair.close()


@pytest.fixture(autouse=True)
def clean(pair):
    """Remove all leases and keys afterwards."""
    yield
    for side in pair.sides:  # a short lease may have expired on only one server
        for lease_id in (7, 8, 9, 10, 11, 12, -7, -9, -(2**63), MOST):
            side.call(REVOKE, ID=lease_id)
    pair.agree(DELETE, key=b"\0", range_end=b"\0")


@pytest.mark.parametrize("name", TABLES)
def test_lease_responses_match_etcd(pair, name):
    for path, fields in TABLES[name]:
        pair.agree(path, **fields)


def steps():
    """Generate an arbitrary call that involves three leases and three keys."""
    lease_ids = st.sampled_from([7, 8, -9, 0])
    keys = st.sampled_from([b"a", b"b", b"c"])
    either = st.booleans()
    return st.one_of(
        st.tuples(
            st.just(GRANT),
            st.fixed_dictionaries(
                {
                    "ID": st.sampled_from([7, 8, -9]),
                    "TTL": st.sampled_from([60_000, 70_000]),
                }
            ),
        ),
        st.tuples(st.just(REVOKE), st.fixed_dictionaries({"ID": lease_ids})),
        st.tuples(
            st.just(LEFT), st.fixed_dictionaries({"ID": lease_ids, "keys": either})
        ),
        st.tuples(
            st.just(PUT), st.fixed_dictionaries({"key": keys, "lease": lease_ids})
        ),
        st.tuples(
            st.just(PUT), st.fixed_dictionaries({"key": keys, "ignore_lease": either})
        ),
        st.tuples(
            st.just(DELETE), st.fixed_dictionaries({"key": keys, "prev_kv": either})
        ),
        st.tuples(st.just(RANGE), st.just({"key": b"a", "range_end": b"z"})),
    )


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(st.lists(steps(), max_size=20))
def test_random_lease_requests_match_etcd(pair, calls):
    for path, fields in calls:
        pair.agree(path, **fields)
    for lease_id in (7, 8, -9):
        pair.agree(REVOKE, ID=lease_id)
    pair.agree(DELETE, key=b"\0", range_end=b"\0")


def test_keep_alive_stream_matches_etcd(pair):
    pair.agree(GRANT, ID=7, TTL=60)
    pair.agree(GRANT, ID=8, TTL=30)
    responses = pair.streams_agree(ALIVE, [{"ID": item} for item in (7, 8, 9, 0, 7)])
    assert len(responses) == 6
    assert pair.streams_agree(ALIVE, []) == ["OK"]


def test_lease_expiry_deletes_its_keys(pair):
    pair.agree(GRANT, ID=7, TTL=5)
    pair.agree(PUT, key=b"a", lease=7)
    for _ in range(16):  # longer than its TTL
        time.sleep(0.4)
        pair.streams_agree(ALIVE, [{"ID": 7}])
    assert "kvs" in pair.agree(RANGE, key=b"a")
    for side in pair.sides:
        until(lambda side=side: "kvs" not in side.call(RANGE, key=b"a"))
    pair.agree(LEFT, ID=7)
    pair.streams_agree(ALIVE, [{"ID": 7}])


def test_lease_metrics_match_etcd(lone_servers):
    servers = lone_servers()
    for server in servers:
        side = CallSide(server.port)
        for lease_id in (8, 9):
            side.call(GRANT, ID=lease_id, TTL=60)
        side.stream(ALIVE, [{"ID": 8}, {"ID": 9}, {"ID": 10}])
        side.call(REVOKE, ID=8)
        side.call(GRANT, ID=7, TTL=2)
        side.close()
    until(
        lambda: [lease_counts(server) for server in servers] == [[3, 2, 2, 1]] * 2,
        lambda: [lease_counts(server) for server in servers],
    )


def lease_counts(server):
    """Return the numbers of granted, revoked, renewed and expired leases."""
    page = scrape_metrics(server.port)
    return [
        page.values(f"etcd_debugging_{name}_total")[()]
        for name in (
            "lease_granted",
            "lease_revoked",
            "lease_renewed",
            "server_lease_expired",
        )
    ]


def test_server_assigned_lease_id_is_positive(pair):
    for side in pair.sides:
        text = side.call(GRANT, TTL=60)
        (line,) = [item for item in text.splitlines() if item.startswith("ID")]
        lease_id = int(line.split()[1])
        assert 0 < lease_id <= MOST
        assert "TTL: 60" in side.call(REVOKE, ID=lease_id) + text
