"""The standard gRPC health checking service."""

from kvd.frontend.v3.calls import Caller, build_rpc_table
from kvd.frontend.v3.health import HealthService
from kvd.store.protobuf.messages import HealthListRequest


def test_grpc_health_list_reports_the_overall_status_as_serving():
    rpc = build_rpc_table("grpc.health.v1.Health", HealthService())[
        "/grpc.health.v1.Health/List"
    ]
    # statuses { key: "" value { status: SERVING } }
    assert rpc.unary(Caller(), HealthListRequest()) == b"\x0a\x04\x12\x02\x08\x01"
