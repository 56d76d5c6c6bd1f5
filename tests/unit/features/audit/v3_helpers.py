"""A client port with an audit log, and v3 requests to send to it."""

import json
from base64 import b64encode
from itertools import count

from kvd.features.audit.v3 import Audit
from kvd.server.v3_api import V3Api
from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.protobuf.messages import (
    Request,
)
from kvd.store.v2.machine import V2
from tests.support.audit_lines import AuditLines
from tests.support.client_port import NOW_NS, Port
from tests.support.service_context import service_context
from tests.support.stepped_node import OWN


class AuditedPort:
    """A client port with all services of v3, and their audit log."""

    def __init__(self, directory):
        self.lines = AuditLines(directory)
        self.port = port = Port(members=(OWN,))
        self.audit = Audit(self.lines.log, port.v3)
        randoms = count(1)
        api = V3Api(
            context=service_context(
                port.node,
                port.v3,
                port.clock,
                parts={
                    "admission": port.admission,
                    "wall_time_ns": port.wall_time_ns,
                    "randbelow": lambda limit: next(randoms) % limit,
                },
                v2=port.v2,
                bcrypt_cost=4,
            ),
            cluster=port.cluster,
            v2=V2(),
            users=port.auth,
            authenticate_root=port.site.roots.authenticate_root,
            checks=port.site.authentication._checks,
            secret=b"secret",
            audit=self.audit,
        )
        port.site = type(port.site)(
            port.site.member,
            checks=api.checks,
            secret=b"secret",
            make_routes=port.make_routes,
            rpcs=api.rpcs,
            certificate_names_of=lambda _transport: (),
            is_leaderless=lambda: False,
            audit=None,
        )
        port.site.start_serving()
        self.api = api
        self.rpcs = api.rpcs
        self.headers = ""

    def fetch(self, path, request):
        """Send a gateway request, and return its JSON response or error."""
        headers = self.headers + f"Content-Length: {len(json.dumps(request))}\r\n"
        head = f"POST /v3/{path} HTTP/1.1\r\nHost: k\r\n{headers}\r\n"
        output, _ = self.port.fetch(head + json.dumps(request))
        return json.loads(self.port.read(output)[0].body)

    def become(self, name):
        given = {"name": name, "password": f"{name}'s"}
        token = self.fetch("auth/authenticate", given)["token"]
        self.headers = f"Authorization: {token}\r\n"

    def apply(self, **request):
        body = encode_internal_request(Request(**request))
        return self.port.v3.apply(index=9, time_ns=NOW_NS, body=body)


def base64(text):
    return b64encode(text.encode()).decode()


def put(key, value="secret", **more):
    return {"key": base64(key), "value": base64(value)} | more
