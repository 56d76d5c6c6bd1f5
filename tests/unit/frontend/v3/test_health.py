"""The standard gRPC health checking service."""

import pytest
from twisted.internet.task import Clock

from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.health import NOTIFY_BATCH_MAX, POLL_SECONDS, HealthService
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.v3.outlet import Outlet

SERVING, NOT_SERVING, SERVICE_UNKNOWN = 1, 2, 3


@pytest.fixture
def health():
    clock = Clock()
    health = HealthService(lambda: health.is_serving, clock)
    health.is_serving, health.clock = True, clock
    return health


def watch(health, service=""):
    outlet = Outlet(pb.HealthCheckResponse)
    outlet.stream = health.watch(Caller(), outlet)
    outlet.stream.on_request(pb.HealthCheckRequest(service=service))
    outlet.stream.on_half_close()
    return outlet


def statuses(outlet):
    return [response.status for response in outlet.responses]


def become(health, *states):
    for is_serving in states:
        health.is_serving = is_serving
        health.clock.advance(POLL_SECONDS)


@pytest.mark.parametrize("status", [SERVING, NOT_SERVING])
def test_grpc_health_check_and_list_report_the_current_status(health, status):
    health.is_serving = status == SERVING
    assert health.check(Caller(), pb.HealthCheckRequest()) == b"\x08%c" % status
    # statuses { key: "" value { status: ... } }
    listed = health.list(Caller(), pb.HealthListRequest())
    assert listed == b"\x0a\x04\x12\x02\x08%c" % status


def test_grpc_health_knows_no_named_service(health):
    with pytest.raises(RequestRejected, match="unknown service"):
        health.check(Caller(), pb.HealthCheckRequest(service="x"))
    outlet = watch(health, "x")
    become(health, False)
    outlet.stream.resume()
    assert statuses(outlet) == [SERVICE_UNKNOWN]


def test_grpc_health_watch_sends_each_change_until_it_is_stopped(health):
    first, second = watch(health), watch(health)
    become(health, True, False, False)
    first.stream.stop()
    become(health, True)
    assert statuses(first) == [SERVING, NOT_SERVING]
    assert statuses(second) == [SERVING, NOT_SERVING, SERVING]
    second.stream.stop()
    assert not health.clock.getDelayedCalls()
    health.is_serving = False
    assert statuses(watch(health)) == [NOT_SERVING]


def test_blocked_grpc_health_watch_gets_only_the_latest_status(health):
    outlet = watch(health)
    outlet.is_blocked = True
    become(health, False, True, False)
    outlet.is_blocked = False
    outlet.stream.resume()
    assert statuses(outlet) == [SERVING, NOT_SERVING]


def test_grpc_health_watches_are_notified_in_batches(health):
    outlets = [watch(health) for _ in range(NOTIFY_BATCH_MAX + 1)]
    for notified in (NOTIFY_BATCH_MAX, NOTIFY_BATCH_MAX + 1):
        become(health, False)
        assert sum(NOT_SERVING in statuses(outlet) for outlet in outlets) == notified
