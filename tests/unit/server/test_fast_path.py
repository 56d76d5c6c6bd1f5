"""The fast path for keys and the JSON gateway agrees with their Klein routes."""

import json

import pytest

from kvd.features.audit.v2 import Audit
from kvd.frontend.v2.keys import Keys
from kvd.frontend.v3.gateway.handler import PREFIXES, Gateway
from kvd.frontend.v3.gateway.json_body import LONG_BYTES
from kvd.net.http.chunked_body import TOO_LARGE
from kvd.net.http.common_responses import plain_error
from tests.support.audit_lines import AuditLines
from tests.unit.embedding.mounted_helpers import MountedMember
from tests.unit.frontend.grpc.calls import GrpcPort

pytestmark = pytest.mark.source_only("patches compiled code")

V2_BYTES_MAX, V3_BYTES_MAX = 100, 200
FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
ROUTES = ["kv/put", "watch", "unknown", ""]
PATHS = [
    *("/v2/keys", "/v2/keys/", "/v2/keys/a/b/", "/v2/keysa", "/v2/key"),
    "/v2/keys/a%2Fb",
    *(prefix + route for prefix in PREFIXES for route in ROUTES),
    *("/v3", "/v3beta", "/v3gamma/kv/put", "/v30/kv/put"),
]
SIZES = [0, V2_BYTES_MAX, V2_BYTES_MAX + 1, 2 * V3_BYTES_MAX, 2 * V3_BYTES_MAX + 1]


def spy(name):
    """Return a handler that reports its name, and how much of the body it got."""

    def handle(_self, request):
        size = "too large" if request.form_problem == TOO_LARGE else len(request.body)
        return plain_error(400, json.dumps([name, request.path, size]))

    return handle


@pytest.mark.parametrize("path", PATHS)
def test_both_paths_choose_the_same_handler_body_limit_and_auditing(
    path, tmp_path, monkeypatch
):
    monkeypatch.setattr(Keys, "handle", spy("keys"))
    monkeypatch.setattr(Gateway, "handle", spy("gateway"))
    lines = AuditLines(tmp_path)
    member = MountedMember(
        audit=Audit(lines.log),
        rpcs={
            rpc_path: served.rpc
            for rpc_path, served in GrpcPort().site.services.served.items()
        },
        max_v2_request_bytes=V2_BYTES_MAX,
        max_request_bytes=V3_BYTES_MAX,
    )
    sizes = [*SIZES, LONG_BYTES, LONG_BYTES + 1] if path.endswith("watch") else SIZES
    for method in ("GET", "PUT", "POST", "DELETE"):
        for size in sizes:
            outcomes = []
            for send in (member.request_port, member.request_site):
                head, _, body = send(method, path, FORM, "x" * size).partition(
                    b"\r\n\r\n"
                )
                audited = [line["what"] for line in lines.take()]
                outcomes.append((head.split()[1], body, audited))
            fast, klein = outcomes
            assert fast == klein, (method, size)
            is_served = path.startswith((*PREFIXES, "/v2/keys/")) or path == "/v2/keys"
            assert (fast[0] == b"400") is is_served
