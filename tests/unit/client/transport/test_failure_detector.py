"""Tests that a client leaves a failed member quickly, and stays with a slow one."""

from collections import Counter

import pytest
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.error import ConnectingCancelledError

from kvd.client import Closed, NoResponse, RequestRejected, Unacknowledged
from kvd.testing import InMemoryCluster
from tests.unit.client.cluster import (
    A,
    B,
    C,
    FakeResponse,
    error_body,
    event,
    is_pending,
    result,
)

NO_LEADER = 500, error_body(300, "Raft Internal Error", "etcdserver: no leader")
FAULTS = ["pause", "isolate"]


@pytest.fixture
def members():
    """Yield three real members on a virtual clock, and their order, leader last."""
    with InMemoryCluster(3) as cluster:
        leader = cluster.wait_for_leader()
        cluster.result_of(cluster.client().set("/k", "v"))
        cluster.result_of(cluster.v3_client().put("/k", "v"))
        cluster.advance(0.5)
        yield cluster, sorted(cluster.members, key=lambda member: member is leader)


def within(cluster, seconds, *pending):
    start = cluster.clock.seconds()
    results = cluster.result_of(gatherResults(pending, consumeErrors=True))
    assert cluster.clock.seconds() - start < seconds
    return results


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(
    ("step", "seconds"), [(1, 1), (-1, 3)], ids=["follower", "leader"]
)
def test_reads_leave_a_member_that_has_just_failed(members, fault, step, seconds):
    cluster, order = members
    order = order[::step]
    v2, v3 = cluster.client(*order), cluster.v3_client(*order)
    getattr(order[0], fault)()
    within(cluster, seconds, v2.get("/k", quorum=True), v3.get("/k"))
    within(cluster, 0.2, v2.set("/k", "w"), v3.put("/k", "w"))


@pytest.mark.parametrize("fault", FAULTS)
def test_idle_watches_leave_a_failed_member(members, fault):
    cluster, order = members
    clients = cluster.client(*order), cluster.v3_client(*order)
    changes = [client.watch("/k").next() for client in clients]
    cluster.advance(5)
    getattr(order[0], fault)()
    writes = (
        cluster.client(order[2]).set("/k", "w"),
        cluster.v3_client(order[2]).put("/k", "w"),
    )
    within(cluster, 3, *changes, *writes)
    order[0].kill()  # A paused member would still hold the watches.


def test_writes_that_a_leaderless_member_rejects_are_applied_once_elsewhere(members):
    cluster, order = members
    v2, v3 = cluster.client(*order), cluster.v3_client(*order)
    order[0].isolate()
    cluster.advance(2.5)
    within(cluster, 0.3, v2.create_in_order("/q", "v"), v3.put("/new", "v"))
    cluster.heal()
    cluster.advance(3)
    queue, key = within(cluster, 1, v2.get("/q", quorum=True), v3.get("/new"))
    assert (len(queue.node.nodes), key.version) == (1, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("paused", "seconds"), [(2, 5), (0, 1.2)], ids=["election", "pause"]
)
def test_election_or_short_pause_fails_no_write(members, paused, seconds):
    cluster, order = members
    client, writes = cluster.v3_client(*order), []
    order[paused].pause()
    for _ in range(int(seconds * 10)):
        writes.append(client.put("/new", "v"))
        cluster.advance(0.1)
    order[paused].resume()
    within(cluster, 1, *writes)
    assert cluster.result_of(client.get("/new")).version == len(writes)


@pytest.mark.slow
def test_without_a_quorum_local_reads_work_and_writes_wait_for_a_leader(members):
    cluster, order = members
    v2, v3 = cluster.client(*order), cluster.v3_client(*order)
    order[1].pause()
    order[2].isolate()
    cluster.advance(4)
    reads = v2.get("/k", quorum=False), v3.get("/k", serializable=True), v3.members()
    within(cluster, 0.2, *reads)
    with pytest.raises(NoResponse, match="no leader"):
        cluster.result_of(v3.put("/k", "w"))
    writes = v2.set("/k", "w"), v3.put("/k", "w")
    cluster.advance(2)
    order[2].heal()
    within(cluster, 8, *writes)


def serve_probes(cluster, seconds, latencies, status=200, body=b'{"health":"true"}'):
    """Advance the clock, and respond to the probes of the endpoints with a latency."""
    for _ in range(round(seconds * 100)):
        known = len(cluster.probes)
        cluster.clock.advance(0.01)
        for probe in cluster.probes[known:]:
            if probe.endpoint in latencies:
                delay = latencies[probe.endpoint]
                cluster.clock.callLater(delay, probe.reply_with, status, body)


def test_sent_write_is_given_up_but_never_repeated(cluster):
    client = cluster.client()
    written = client.set("/k", "v")
    serve_probes(cluster, 2.2, {C: 0, B: 0})
    with pytest.raises(Unacknowledged, match="while another member responds"):
        result(written)
    assert (cluster.endpoints, client.endpoints[0]) == ([A], B)


@pytest.mark.parametrize("queue", ["ordinary", "lease"])
def test_write_that_cannot_be_repeated_outlasts_a_lost_race(members, queue):
    cluster, order = members
    client = cluster.v3_client(*order).with_options(queue=queue)
    order[0].pause()
    written = client.put("/k", "w")
    cluster.advance(1.2)
    order[0].resume()
    within(cluster, 1, written)


def test_write_that_is_still_connecting_moves_to_another_member(cluster):
    connecting = Deferred(lambda it: it.errback(ConnectingCancelledError(None)))
    cluster.request = lambda *_, **__: connecting
    written = cluster.client().set("/k", "v")
    del cluster.request
    serve_probes(cluster, 3, {C: 0})
    cluster.last.reply_with(200, event())
    assert result(written).endpoint == C


@pytest.mark.parametrize(
    "latencies", [{A: 0, B: 0, C: 0}, {A: 1.9, B: 1, C: 1}, {}], ids=str
)
def test_slow_requests_or_a_slow_cluster_cause_only_a_few_probes(cluster, latencies):
    client = cluster.client()
    for _ in range(30):
        client.get("/k")
        serve_probes(cluster, 0.01, latencies)
    serve_probes(cluster, 8.7, latencies)
    assert cluster.endpoints == [A] * 30
    assert len(cluster.probes) <= 30


def test_member_that_serves_other_requests_is_not_probed(cluster):
    client = cluster.client()
    client.get("/slow")
    for _ in range(20):
        client.set("/k", "v")
        cluster.clock.advance(0.2)
        cluster.last.reply_with(200, event())
    assert cluster.probes == []


def test_read_that_silences_every_member_moves_only_once(cluster):
    read = cluster.client().get("/k")
    serve_probes(cluster, 0.7, {B: 0, C: 0})
    serve_probes(cluster, 8, {A: 0, C: 0})
    assert (cluster.endpoints, is_pending(read)) == ([A, B], True)


def test_requests_that_wait_for_a_leader_share_their_probes(cluster):
    client = cluster.client()
    for _ in range(30):
        client.set("/k", "v")
        cluster.last.reply_with(*NO_LEADER)
    serve_probes(cluster, 5, {A: 0, B: 0, C: 0}, 503)
    assert len(cluster.requests) == 30
    assert max(Counter(probe.endpoint for probe in cluster.probes).values()) < 15
    serve_probes(cluster, 0.6, {C: 0})
    assert cluster.endpoints[30:] == [C] * 30


@pytest.mark.parametrize("status", [200, 301, 401, 403, 404])
def test_web_server_does_not_win_a_race(cluster, status):
    client = cluster.client()
    written = client.set("/k", "v")
    serve_probes(cluster, 5, {B: 0}, status, b"<html>")
    assert (is_pending(written), client.endpoints[0]) == (True, A)


def test_leader_is_found_behind_proxies_that_deny_probes(cluster):
    cluster.client().set("/k", "v")
    for _ in range(2):
        cluster.last.reply_with(*NO_LEADER)
        serve_probes(cluster, 0.5, {A: 0, B: 0, C: 0}, 403, b"")
    assert cluster.endpoints == [A, A, B]


@pytest.mark.parametrize("status", [301, 401, 403, 404])
def test_write_passes_over_a_web_server(cluster, status):
    client = cluster.client()
    written = client.set("/k", "v")
    cluster.last.reply_with(status, b"No")
    cluster.last.reply_with(200, event())
    assert (result(written).endpoint, client.endpoints) == (B, (B, C, A))


def test_read_passes_over_a_site_that_serves_its_page_at_every_path(cluster):
    read = cluster.client().get("/k")
    page = FakeResponse(200, {"Content-Type": "text/html"})
    cluster.last.outcome.callback(page)
    page.end()
    cluster.last.reply_with(200, event("get"))
    assert result(read).endpoint == B


def test_watch_passes_over_a_web_server(cluster):
    cluster.client().watch("/k", after_index=4).next()
    cluster.last.reply_with(404, b"No")
    cluster.clock.advance(0.1)
    assert cluster.endpoints == [A, B]


def test_web_server_does_not_hide_an_outage(cluster):
    written = cluster.client(A, B).set("/k", "v")
    cluster.last.refuse()
    cluster.last.reply_with(404, b"No")
    with pytest.raises(NoResponse, match="404"):
        result(written)


def test_denial_by_all_endpoints_is_the_result(cluster):
    written = cluster.client().set("/k", "v")
    for _ in range(3):
        cluster.last.reply_with(403, b"No")
    with pytest.raises(RequestRejected, match="403"):
        result(written)


@pytest.mark.parametrize("error", [Closed, CancelledError])
def test_waiting_for_a_leader_leaves_nothing_behind(cluster, error):
    client = cluster.client()
    written = client.set("/k", "v")
    cluster.last.reply_with(*NO_LEADER)
    serve_probes(cluster, 1, {})
    if error is CancelledError:
        written.cancel()
    client.close()
    with pytest.raises(error):
        result(written)
    assert [probe.cancelled for probe in cluster.probes] == [True] * 3
    assert not cluster.clock.getDelayedCalls()
