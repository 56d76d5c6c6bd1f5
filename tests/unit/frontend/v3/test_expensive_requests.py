"""
No v3 request blocks the reactor for long, whatever its structure.

Requests are generated from each method's protobuf descriptor: one large value, as many
small fields of each type as fit, and as many operations as a transaction allows. Nested
transactions are covered in ``test_key_validation.py``. A reactor iteration is measured
in executed lines of Python rather than time.
"""

import json
from base64 import b64encode

import pytest
from google.protobuf.descriptor import FieldDescriptor
from twisted.internet.task import Clock

from kvd.config import Config
from kvd.features.audit.v3 import Audit
from kvd.frontend.passwords.checks import PasswordChecks
from kvd.frontend.v3.calls import Caller, Rpc
from kvd.frontend.v3.gateway import handler as gateway
from kvd.server.v3_api import V3Api
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf.messages import METHODS, PutRequest, Request, TxnRequest
from kvd.store.v2.machine import V2
from tests.support.admission import step_clock
from tests.support.audit_lines import AuditLines
from tests.support.client_port import Port
from tests.support.reactor_timing import ITERATION_MAX_LINES, count_executed_lines
from tests.support.service_context import service_context
from tests.unit.frontend.grpc.calls import GrpcClient

pytestmark = pytest.mark.source_only("counts lines of Python")

SIZE = 256 << 10
"""Approximate size of each request in bytes, enough to reach every count limit."""

PATHS = {method.path: path for path, method in gateway._METHODS.items()}

VALUES = {
    FieldDescriptor.TYPE_BYTES: lambda number: b"%d" % number,
    FieldDescriptor.TYPE_STRING: str,
    FieldDescriptor.TYPE_BOOL: lambda _: True,
}


OPERATIONS_MAX = Config().max_txn_ops


class MeasuredClock(Clock):
    """
    :ivar longest: the most lines of Python that one reactor iteration has executed.
    """

    longest = 0

    def measure(self, call, *args, **more):
        self.longest = max(
            self.longest, count_executed_lines(lambda: call(*args, **more))
        )

    def callLater(self, delay, call, *args, **more):
        return super().callLater(delay, self.measure, call, *args, **more)


def small_messages(descriptor, depth=2):
    """Yield one factory per field, each building a small message from a number."""
    for field in descriptor.fields:
        if field.message_type is None:
            make = VALUES.get(field.type, lambda _: 1)
            yield lambda number, name=field.name, make=make: {name: make(number)}
            if field.name == "range_end":
                yield lambda number: {"key": b"%d" % number, "range_end": b"\0"}
        elif depth and not field.is_repeated:
            for make in small_messages(field.message_type, depth - 1):
                yield lambda number, name=field.name, make=make: {name: make(number)}


def large_requests_for(descriptor, depth=2):
    """
    Yield the contents of large requests, using only the first list of each message
    type.
    """
    seen = set()
    for field in descriptor.fields:
        name = field.name
        if field.is_repeated and field.message_type:
            if field.message_type in seen:
                continue
            seen.add(field.message_type)
            kinds = set()
            for make in small_messages(field.message_type):
                yield {name: [make(number) for number in range(OPERATIONS_MAX)]}
                # Longer lists are rejected by length, so only the parser sees their
                # contents.
                if (kind := leaf_type(make(9999))) not in kinds:
                    kinds.add(kind)
                    count = SIZE // len(as_json(make(9999)))
                    yield {name: [make(number) for number in range(count)]}
        elif field.is_repeated:
            make = VALUES.get(field.type, lambda _: 1)
            yield {name: [make(number) for number in range(SIZE // 8)]}
        elif field.message_type:
            if depth:
                for shape in large_requests_for(field.message_type, depth - 1):
                    yield {name: shape}
        elif field.type == FieldDescriptor.TYPE_BYTES:
            yield from ({name: byte * SIZE} for byte in (b"a", b"\0", b"\xff"))
        elif field.type == FieldDescriptor.TYPE_STRING:
            yield from ({name: text * SIZE} for text in ("a", "/", "#"))


def leaf_type(message):
    """The type of the only value in a small message."""
    while isinstance(message, dict):
        (*_, message) = message.values()
    return type(message)


def as_json(shape):
    return json.dumps(shape, default=lambda data: b64encode(data).decode()).encode()


class Member(Port):
    """A port with all methods of the v3 API, and a store with some hundred keys."""

    def __init__(self):
        super().__init__(clock=MeasuredClock())
        api = V3Api(
            context=service_context(
                self.node,
                self.v3,
                self.clock,
                parts={"wall_time_ns": self.wall_time_ns},
                cost_seconds=step_clock(),
                bcrypt_cost=4,
                quota_backend_bytes=0,
            ),
            cluster=self.member.cluster,
            v2=V2(),
            users=self.auth,
            authenticate_root=lambda _value, _client: None,
            checks=PasswordChecks(threads=self.threads, running_max=4, waiting_max=9),
            secret=b"secret",
        )
        port = Port(clock=self.clock, rpcs=api.rpcs)
        port.cost_seconds = step_clock()
        self.site = port.site
        for number in range(500):
            put = Request(put=PutRequest(key=b"%d" % number, value=b"value"))
            self.v3.apply(index=1, time_ns=0, body=put.SerializeToString())

    def connect(self, address=""):
        client = super().connect(address)
        self._measure(client)
        return client

    def _measure(self, client):
        send = client.send
        client.send = lambda data: self.clock.measure(send, data)

    def call(self, method, message):
        """
        Call a method over gRPC, and return the line count of the longest iteration.
        """
        client = GrpcClient(self)
        self._measure(client.client)
        self.clock.longest = 0
        client.call(method.path, message)
        client.settle()
        client.client.lose()
        return self.clock.longest

    def post(self, path, body):
        """
        Call a method via the gateway, and return the line count of the longest
        iteration.
        """
        client = self.connect()
        self.clock.longest = 0
        client.send(
            f"POST /v3/{path} HTTP/1.1\r\nHost: k\r\n"
            f"Content-Length: {len(body)}\r\n\r\n"
        )
        for at in range(0, len(body), 65536):
            client.send(body[at : at + 65536])
        self.settle()
        client.lose()
        return self.clock.longest


LONG_METHODS = [
    path
    for path, method in METHODS.items()
    # Locks and elections only make ordinary KV calls.
    if path.startswith("/etcdserverpb.")
    and any(large_requests_for(method.request.DESCRIPTOR))
]


@pytest.mark.slow
@pytest.mark.parametrize("path", LONG_METHODS)
def test_no_request_blocks_the_reactor_for_long_however_it_is_structured(path):
    member, method = Member(), METHODS[path]
    for shape in large_requests_for(method.request.DESCRIPTOR):
        lines = member.call(method, method.request(**shape))
        assert lines < ITERATION_MAX_LINES, f"gRPC: {str(shape)[:200]}"
        if path in PATHS:
            lines = member.post(PATHS[path], as_json(shape))
            assert lines < ITERATION_MAX_LINES, f"JSON: {str(shape)[:200]}"


@pytest.mark.parametrize("operation", [b"", b"\x22\x02\x12\x00"])
def test_audit_examines_a_bounded_part_of_a_rejected_transaction(tmp_path, operation):
    def reject(_caller, _request):
        raise RequestRejected(rpc_errors.TOO_MANY_OPS)

    lines, path = AuditLines(tmp_path), "/etcdserverpb.KV/Txn"
    (rpc,) = Audit(lines.log, V3()).wrap_rpcs({path: Rpc(path, unary=reject)}).values()
    field = b"\x12%c%b" % (len(operation), operation)
    txn = TxnRequest.FromString(field * ((1 << 20) // len(field)))

    def send_request():
        with pytest.raises(RequestRejected):
            rpc.unary(Caller(), txn)

    assert count_executed_lines(send_request) < ITERATION_MAX_LINES / 10
    (rejected,) = lines.take()
    assert (rejected["result"], rejected["more"]) == ("failed", True)
