"""Compares ``/metrics`` with etcd: names, types, labels, buckets and increments."""

import json

import pytest

from kvd.frontend.metrics.table import ETCD, PROCESS
from tests.conformance.conftest import STEADY, SUBJECT
from tests.conformance.metrics_helpers import (
    ScrapedMetrics,
    scrape_metrics,
)
from tests.conformance.non_key_endpoints_helpers import COUNTED
from tests.conformance.rows import names, row
from tests.conformance.side_by_side import ComparedServer, ServerPair
from tests.support.polling import until
from tests.support.servers import (
    HOST,
    Implementation,
    free_ports,
    kill_all,
    single_member,
    start_all,
)

pytestmark = pytest.mark.oracle

# etcd 3.4 lacks the first. The others are counters there (see
# docs/reference/differences.rst).
UNLIKE = {
    "etcd_server_request_duration_seconds",
    "etcd_server_health_success",
    "etcd_server_health_failures",
}
# Counters that the same requests must increase by the same amount.
RISING = (
    "etcd_http_received_total",
    "etcd_http_failed_total",
    "etcd_http_successful_duration_seconds_count",
    "etcd_debugging_store_reads_total",
    "etcd_debugging_store_writes_total",
    "etcd_debugging_store_expires_total",
    "etcd_debugging_store_watch_requests_total",
)


def assert_alike(
    oracle: ScrapedMetrics, subject: ScrapedMetrics, prefix: str
) -> set[str]:
    """
    Assert that etcd also has each of the subject's metrics, and return their names.
    """
    ours = {name for name in subject.types if name.startswith(prefix)} - UNLIKE
    for name in ours:
        assert oracle.types.get(name) == subject.types[name], name
        assert oracle.labels[name] == subject.labels[name], name
        assert oracle.bounds[name] == subject.bounds[name], name
    return ours


def test_metric_types_labels_and_buckets_match_etcd(pair) -> None:
    every = row(
        "one request of each kind",
        "PUT $/a value=1",
        "POST $/q value=1",
        "PUT $/a?prevExist=true value=2",
        "PUT $/a?prevValue=2 value=3",
        "GET $/a",
        "GET $?recursive=true",
        "HEAD $/a",
        "GET $/a?quorum=true",
        "GET $/no",
        "DELETE $/a?prevValue=3",
        "DELETE $/q?recursive=true",
    )
    assert pair.difference(every) == ""
    oracle, subject = (scrape_metrics(side.port) for side in pair.sides)
    ours = assert_alike(oracle, subject, "etcd_")
    assert_alike(oracle, subject, "process_")
    assert_alike(oracle, subject, "os_")
    if SUBJECT is Implementation.KVD:
        # Metrics that exist only in a multi-member cluster are compared below.
        expected = {item.name for item in (*ETCD, *PROCESS)}
        missing = expected - subject.types.keys() - UNLIKE
        missing.remove("grpc_server_handling_seconds")  # needs metrics: extensive
        assert all(name.startswith("etcd_network_") for name in missing)
    assert len(ours) > 20


def test_member_status_metrics_match_etcd(pair) -> None:
    oracle, subject = (scrape_metrics(side.port) for side in pair.sides)
    for name in (
        "etcd_server_id",
        "etcd_server_has_leader",
        "etcd_server_is_leader",
        "etcd_server_is_learner",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_proposals_pending",
        "etcd_server_proposals_failed_total",
        "etcd_server_snapshot_apply_in_progress_total",
    ):
        assert oracle.values(name) == subject.values(name), name


WATCHED = [
    row(
        "completed, pending and outdated watches",
        "PUT $/f value=1",
        "GET $/f?wait=true&waitIndex=@1",
        "w> GET $/f?wait=true",
        "v> GET $?wait=true&recursive=true&stream=true",
        "PUT $/f value=2",
        "w<",
        "1001 x PUT $/g value=3",
        "GET $/f?wait=true&waitIndex=1",
        "GET $/f?wait=true&quorum=true",
    ),
    row(
        "expiring keys",
        "PUT $/d/f value=1",
        "w> GET $?wait=true&recursive=true&stream=true",
        "PUT $/d?prevExist=true dir=true&ttl=1",
        "w<",
        "w<",
        "PUT $/f value=1&ttl=1",
        "w<",
        "w<",
        "GET $/f",
    ),
    row("health", "GET /health", "GET /health?exclude=x&exclude=NOSPACE"),
]
ROWS = [*COUNTED, *WATCHED]


@pytest.mark.parametrize("counted", ROWS, ids=names(ROWS))
def test_counters_increase_as_in_etcd(pair, counted) -> None:
    prefix = f"/v2/keys{pair.fresh_prefix()}"
    base = pair.align()
    before = [scrape_metrics(side.port) for side in pair.sides]
    risen = False
    try:
        list(pair.step_differences(counted.steps, prefix, base))
        for name in RISING:
            oracle, subject = (
                {
                    labels: rise
                    for labels, value in scrape_metrics(side.port).values(name).items()
                    if (rise := value - past.values(name).get(labels, 0))
                }
                for side, past in zip(pair.sides, before, strict=True)
            )
            assert oracle == subject, name
            risen = risen or bool(oracle)
        assert risen == ("requests that fail to parse" not in counted.name)
    finally:
        pair.close()


def test_watcher_gauge_counts_pending_watches(pair) -> None:
    prefix = f"/v2/keys{pair.fresh_prefix()}"
    watchers = "etcd_debugging_store_watchers"

    def counts() -> list[float]:
        return [scrape_metrics(side.port).values(watchers)[()] for side in pair.sides]

    until(lambda: counts() == [0, 0], "the end of earlier watches")
    try:
        for step in (f"w> GET {prefix}/f?wait=true", f"v> GET {prefix}?wait=true"):
            for side in pair.sides:
                side.step(step)
        assert counts() == [2, 2]
    finally:
        pair.close()


def test_debug_vars_match_etcd(pair) -> None:
    documents = [
        json.loads(side.fetch("GET", "/debug/vars").body) for side in pair.sides
    ]
    assert list(documents[0]) == list(documents[1])
    if SUBJECT is Implementation.KVD:
        assert documents[1]["memstats"].keys() <= documents[0]["memstats"].keys()
    for document in documents:
        assert document["cmdline"][-1].endswith("config.json")
        assert document["file_descriptor_limit"] > 1000
    statuses = [document["raft.status"] for document in documents]
    assert list(statuses[0]) == list(statuses[1])
    for status in statuses:
        # etcd appends reads to its Raft log and kvd does not, so the indexes differ.
        position = status.pop("commit")
        assert status.pop("applied") == position
        (progress,) = status["progress"].values()
        assert (progress.pop("match"), progress.pop("next")) == (position, position + 1)
        status.pop("term")
    assert statuses[0] == statuses[1]


PORT_ROWS = [
    row(
        "the separate metrics port",
        "GET /health",
        "GET /health?exclude=NOSPACE",
        "HEAD /health",
        "PUT /health",
        "OPTIONS /health",
        "GET /",
        "GET /version",
        "GET /v2/keys/a",
        "PUT /v2/keys/a value=1",
        "GET //health",
        "GET /health/",
        "GET /config/local/log",
    )
]


def test_metrics_port_responses_match_etcd(oracle, tmp_path) -> None:
    ports = free_ports(2)
    servers = [
        single_member(
            make,
            tmp_path / role,
            **{"listen-metrics-urls": f"http://{HOST}:{port}", "metrics": "extensive"},
        )
        for (role, make), port in zip(
            (("oracle", Implementation.ETCD), ("subject", SUBJECT)), ports, strict=True
        )
    ]
    try:
        for server in servers:
            start_all([server])
        pair = ServerPair(*(ComparedServer(port) for port in ports))
        for each in PORT_ROWS:
            assert next(pair.step_differences(each.steps), "") == ""
        for method in ("GET", "PUT", "HEAD"):
            heads = [side.fetch(method, "/metrics") for side in pair.sides]
            assert heads[0].code == heads[1].code == 200
            assert heads[0].header("Content-Type") == heads[1].header("Content-Type")
        pair.close()
        assert_alike(*(scrape_metrics(port) for port in ports), "etcd_")
    finally:
        kill_all(servers)


def test_peer_metrics_match_etcd(make_clusters) -> None:
    pages = []
    for servers in make_clusters(**STEADY):
        leader_name = servers[0].leader_name()
        leader = next(item for item in servers if item.name == leader_name)
        gone = next(item for item in servers if item.name != leader_name)
        for item in servers:
            _wait_for(item, "etcd_network_peer_round_trip_time_seconds_count", "To", 2)
        followers = [item for item in servers if item.name != leader_name]
        reported = [scrape_metrics(item.port) for item in (leader, *followers)]
        pages.append(reported)
        for page in reported:
            active = page.values("etcd_network_active_peers")
            assert list(active.values()) == [1, 1]
        gone.kill()
        _wait_for(leader, "etcd_network_disconnected_peers_total", "Remote", 1)
        _wait_for(leader, "etcd_network_peer_sent_failures_total", "To", 1)
        after = scrape_metrics(leader.port)
        pages.append([after])
        active = after.values("etcd_network_active_peers")
        assert sorted(active.values()) == [0, 1]
    half = len(pages) // 2
    seen: set[str] = set()
    for oracles, subjects in zip(pages[:half], pages[half:], strict=True):
        for oracle, subject in zip(oracles, subjects, strict=True):
            seen |= assert_alike(oracle, subject, "etcd_network_")
    if SUBJECT is Implementation.KVD:
        assert seen == {
            item.name for item in ETCD if item.name.startswith("etcd_network_")
        }


def _wait_for(server, name: str, label: str, count: int) -> None:
    """Wait until the metric has samples for ``count`` peers."""

    def notified() -> bool:
        found = scrape_metrics(server.port).values(name)
        assert all(label in dict(labels) for labels in found)
        return sum(map(bool, found.values())) >= count

    until(notified, f"{name} of {server.implementation.value}")
