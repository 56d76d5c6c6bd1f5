"""Tests for a member's runtime, gRPC, limit and v3 store metrics."""

import base64
import json

import attrs
from twisted.internet.task import Clock

from kvd.base.histogram import Histogram
from kvd.config import Config
from kvd.config.options import OPTIONS
from kvd.frontend.metrics.collector import (
    MemberCollector,
    RuntimeMetricSources,
    grpc_call_samples,
)
from kvd.frontend.metrics.exposition import MetricsPage
from kvd.frontend.metrics.table import ETCD
from kvd.net.certificate_validity import FileExpiry
from kvd.store.protobuf import messages as pb
from kvd.testing import InMemoryCluster
from tests.unit.frontend.grpc.calls import PUT, WATCH, GrpcPort
from tests.unit.frontend.metrics.collector_helpers import metrics_of
from tests.unit.server.harness import MemberHarness


def test_certificate_and_gc_metrics_are_exported_only_if_available():
    house = MemberHarness()
    service = house.start()
    house.run()
    parts = service._components
    pages = []
    paused = Histogram((1.0,))
    paused.observe(0.5)
    for surroundings in (
        RuntimeMetricSources(loop=service._watchdog),
        RuntimeMetricSources(
            loop=service._watchdog,
            pauses=(paused,),
            iterations=paused,
            certificates=lambda: [FileExpiry("/etc/kvd.pem", 12.5, is_due=True)],
        ),
    ):
        exposition = MetricsPage(Clock())
        exposition.add(
            MemberCollector(
                node=parts.node,
                compaction=parts.v3_api.auto_compaction,
                lease_clock=parts.v3_api.leases.clock,
                watches=parts.v3_api.watches,
                checks=[],
                transport=parts.transport,
                storage=parts.storage,
                site=parts.site,
                recent=parts.recent_increases,
                runtime=surroundings,
            )
        )
        pages.append(exposition.render().decode())
    house.stop()
    for name in (
        "kvd_certificate_days_left",
        "kvd_event_loop_iteration_seconds",
        "kvd_gc_pause_seconds",
    ):
        assert name not in pages[0]
    assert "\nkvd_event_loop_iteration_seconds_sum 0.5\n" in pages[1]
    assert '\nkvd_certificate_days_left{file="/etc/kvd.pem"} 12.5\n' in pages[1]
    assert '\nkvd_gc_pause_seconds_sum{generation="0"} 0.5\n' in pages[1]


# Limits that apply per request or client and appear in its response, or lose nothing.
OF_EACH_CLIENT = {
    "max-request-bytes",
    "max-concurrent-streams",
    "tls-handshake-timeout",
    "max-v2-request-bytes",
    "path-depth-max",
    "path-bytes-max",
    "header-timeout",
    "body-timeout",
    "idle-timeout",
    "auth-checks-running-max",
}
# These have dedicated metrics: kvd_history_first_index and
# kvd_event_loop_longest_stall_seconds.
OTHERWISE = {"event-history", "hang-timeout"}


def call(house, method, **fields):
    body = json.dumps(
        {
            name: base64.b64encode(item).decode() if isinstance(item, bytes) else item
            for name, item in fields.items()
        }
    ).encode()
    head = b"POST /v3/kv/%s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
    response = house.fetch(head % (method, len(body)) + body)
    assert response.startswith(b"HTTP/1.1 200 "), response


def test_each_resource_limit_of_a_member_is_exported_with_its_current_usage():
    house = MemberHarness()
    house.start()
    house.run()
    found = metrics_of(house)
    house.stop()
    exported = {
        option for name, *labels in found if name == "kvd_limit" for option in labels
    }
    limits = {option.name for option in OPTIONS if option.reached}
    assert limits == exported | OF_EACH_CLIENT | OTHERWISE | {"quota-backend-bytes"}
    for option in exported:
        assert 0 <= found["kvd_limit_used", option] < found["kvd_limit", option]
    assert found["kvd_limit_used", "connections-max"] == 1
    assert found["kvd_limit", "connections-max"] == Config().connections_max


def test_v3_store_size_and_quota_use_etcd_metric_names():
    def exported():
        found = metrics_of(house)
        return [
            found[(name,)]
            for name in (
                "etcd_mvcc_db_total_size_in_bytes",
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "kvd_mvcc_live_bytes",
                "etcd_server_quota_backend_bytes",
            )
        ]

    house = MemberHarness()
    house.start()
    house.run()
    assert exported() == [20 << 10, 20 << 10, 0, 2 << 30]
    house.stop()
    house.start(attrs.evolve(house.config, quota_backend_bytes=1 << 20))
    house.run()
    for _ in range(2):
        call(house, b"put", key=b"a", value=b"x" * 300_000)
    size, in_use, live, quota = exported()
    assert in_use == size
    assert (600_000 < size < 601_000, 300_000 < live < 301_000) == (True, True)
    assert size / quota > 0.5
    call(house, b"compaction", revision=3)
    house.run()
    assert exported() == [live, live, live, quota]
    house.stop()


def test_grpc_calls_are_counted_by_method_and_status():
    port = GrpcPort()
    client = port.client()
    client.call(PUT, pb.PutRequest(key=b"abc"))
    client.call(PUT, b"\xff")
    client.open(WATCH)
    client.h2.reset_stream(5, 8)
    client.iterate()
    page = {
        (item.name, *item.labels): item.value
        for item in grpc_call_samples(port.site.services.counts)
    }
    put = ("unary", "etcdserverpb.KV", "Put")
    watch = ("bidi_stream", "etcdserverpb.Watch", "Watch")
    assert page["grpc_server_started_total", *put] == 2
    assert page["grpc_server_handled_total", *put, "OK"] == 1
    assert page["grpc_server_handled_total", *put, "Internal"] == 1
    assert page["grpc_server_msg_received_total", *put] == 1
    assert page["grpc_server_handled_total", *watch, "OK"] == 0
    assert page["grpc_server_handled_total", *watch, "Unavailable"] == 0
    assert page["grpc_server_handled_total", *watch, "Canceled"] == 1
    assert page[("etcd_network_client_grpc_received_bytes_total",)] == 5
    names = {name for name, *_ in page}
    assert names <= {item.name for item in ETCD}


def test_admission_control_counters_are_exported_before_their_first_increment():
    house = MemberHarness()
    house.start()
    house.run()
    series = ("kvd_admission_events_total", "stream-limited")
    assert metrics_of(house)[series] == 0
    house.service._components.admission.events["stream-limited"] += 1
    house.run()
    assert metrics_of(house)[series] == 1
    house.stop()


def test_metrics_report_an_unreachable_voter_and_an_alarm():
    with InMemoryCluster(3) as cluster:
        leader = cluster.wait_for_leader()

        def scrape():
            cluster.advance(3)
            response = cluster.result_of(cluster.http.get(f"{leader.url}/metrics"))
            return cluster.result_of(response.text())

        names = ('kvd_unreachable_members{role="voter"}', 'kvd_alarm{type="CORRUPT"}')
        assert all(f"{name} 0" in scrape() for name in names)
        next(member for member in cluster.members if member is not leader).kill()
        alarm = {"action": "ACTIVATE", "alarm": "CORRUPT", "memberID": 1}
        cluster.result_of(
            cluster.http.post(f"{leader.url}/v3/maintenance/alarm", json=alarm)
        )
        assert all(f"{name} 1" in scrape() for name in names)
