"""The slow-request log, through every API of a member on a simulated clock."""

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import formatEvent, globalLogPublisher

from kvd.frontend.passwords.checks import PasswordChecks
from kvd.frontend.v3.lease.sharing import FIRST_SHARED_ID
from kvd.net.admission.slow_requests import LINES_PER_SECOND_MAX
from kvd.net.admission.timing import RequestTiming
from kvd.server.service import KvdService
from kvd.store.protobuf import messages as pb
from tests.support.audit_lines import AuditLines
from tests.support.client_port import Client

PUT = pb.PutRequest(key=b"/k", value=b"secret")
V2_PUT = "PUT /v2/keys/k?value=secret HTTP/1.1\r\nHost: k\r\n\r\n"
V2_GET = "GET /v2/keys/k?quorum={} HTTP/1.1\r\nHost: k\r\n\r\n"


@pytest.fixture
def slow():
    events = []

    def observe(event):
        if "queued_ms" in event:
            events.append(event)

    globalLogPublisher.addObserver(observe)
    yield events
    globalLogPublisher.removeObserver(observe)


def grpc(method, request, address="10.0.0.7", **options):
    def send(member):
        client = member.connect(address, **options)
        client.start(method, request)
        # Without a read batch, Raft does not run before the next iteration.
        client._send_data()
        data, client._output = bytes(client._output), bytearray()
        with member.queuing_reads():
            client.client.send(data)

    return send


def gateway(path, **document):
    def send(member):
        with member.queuing_reads():
            member.post("10.0.0.7", path, document)

    return send


def v2(text):
    return lambda member: Client(member, "10.0.0.7").send(text)


def phases(event):
    return [event[f"{name}_ms"] for name in ("queued", "replicating", "executing")]


def finish_after(member, seconds):
    member.clock.rightNow += seconds
    member.settle()


RANGE_TXN = pb.TxnRequest(
    compare=[pb.Compare(key=b"a", range_end=b"b")],
    success=[pb.RequestOp(request_put=PUT)],
)
READ_TXN = pb.TxnRequest(
    success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))]
)
THROUGH_RAFT = [
    (grpc("Put", PUT), "/etcdserverpb.KV/Put", "'/k'"),
    (grpc("Range", pb.RangeRequest(key=b"a", range_end=b"b")), "Range", "['a', 'b')"),
    (grpc("Txn", RANGE_TXN), "Txn", "['a', 'b') and 1 more"),
    (grpc("Compact", pb.CompactionRequest(revision=99)), "Compact", "no keys"),
    (gateway("kv/put", key=b"/k", value=b"secret"), "Put", "'/k'"),
    (gateway("kv/range", key=b"/k", revision=99), "Range", "'/k'"),
    (v2(V2_PUT), "v2 PUT", "'/k'"),
    (grpc("Txn", READ_TXN), "Txn", "'a'"),
    *[
        (grpc(method, getattr(pb, f"{method}Request")(**fields)), method, "no keys")
        for method, fields in {
            "Alarm": {},
            "AuthStatus": {},
            "Authenticate": {},
            "LeaseGrant": {"TTL": 60},
            "LeaseRevoke": {"ID": FIRST_SHARED_ID},
            "MemberList": {"linearizable": True},
            "MemberPromote": {"ID": 1},
        }.items()
    ],
    (grpc("UserList", pb.AuthUserListRequest()), "UserList", "no keys"),
]


@pytest.mark.parametrize(("send", "method", "keys"), THROUGH_RAFT)
def test_slow_request_log_attributes_the_wait_for_raft_to_replication(
    start_member, slow, send, method, keys
):
    member = start_member()
    send(member)
    finish_after(member, 0.29)
    assert not slow
    send(member)
    finish_after(member, 0.4)
    (event,) = slow
    assert event["method"].endswith(method)
    assert (event["keys"], event["address"]) == (keys, "10.0.0.7")
    assert phases(event) == [0, 400, 0]
    assert "secret" not in formatEvent(event)


@pytest.mark.parametrize(
    "send",
    [
        grpc("Range", pb.RangeRequest(key=b"/k", serializable=True)),
        gateway("kv/range", key=b"/k", serializable=True),
        v2(V2_GET.format("false")),
    ],
)
def test_slow_request_log_attributes_the_wait_for_cpu_time_to_queuing(
    start_member, slow, send
):
    member = start_member()
    scheduler, connect = member.admission.scheduler, member.connect

    def connect_and_contend(address):
        client = connect(address)
        scheduler.queue_task(lambda: None)
        return client

    member.connect = connect_and_contend
    scheduler.queue_task(lambda: None)
    send(member)
    finish_after(member, 0.4)
    assert [phases(event) for event in slow] == [[400, 0, 0]]


@pytest.mark.source_only("patches compiled code")
def test_slow_request_log_attributes_a_slow_state_machine_apply_to_execution(
    start_member, slow, monkeypatch
):
    member = start_member()
    apply = type(member.v3).apply

    def apply_slowly(self, **entry):
        member.clock.rightNow += 0.3
        return apply(self, **entry)

    monkeypatch.setattr(type(member.v3), "apply", apply_slowly)
    grpc("Put", PUT)(member)
    finish_after(member, 0.1)
    assert [phases(event) for event in slow] == [[0, 100, 300]]


def test_audited_calls_on_one_connection_are_timed_separately(
    start_member, slow, monkeypatch, tmp_path
):
    lines = AuditLines(tmp_path)
    monkeypatch.setattr(KvdService, "_create_audit_log", lambda _: lines.log)
    member = start_member(audit_log="audit.log")
    client = member.connect("10.0.0.7")
    member.connect = lambda _address: client
    for seconds in (0.4, 0.6):
        grpc("Put", PUT)(member)
        finish_after(member, seconds)
        member.wait(1)
    assert [phases(event) for event in slow] == [[0, 400, 0], [0, 600, 0]]


def test_slow_membership_change_is_attributed_to_replication(start_member, slow):
    member = start_member()
    request = pb.MemberUpdateRequest(
        ID=member.components.node.member_id, peerURLs=["http://10.0.0.1:2380"]
    )
    grpc("MemberUpdate", request)(member)
    finish_after(member, 0.4)
    assert [phases(event) for event in slow] == [[0, 400, 0]]


@pytest.mark.parametrize("second", ["read", "write"])
def test_second_wait_for_raft_does_not_erase_the_first(start_member, second):
    member = start_member()
    components = member.components
    timing = RequestTiming(
        member.admission.scheduler.background, member.clock.seconds()
    )
    components.node.read_index(timing)
    finish_after(member, 0.4)
    if second == "read":
        components.node.read_index(timing)
    else:
        body = pb.Request(put=PUT).SerializeToString()
        components.proposer.write("v3", body, 0, None, timing)
    finish_after(member, 0.1)
    assert timing.confirmed_at - timing.submitted_at == pytest.approx(0.4)


def test_wait_for_raft_after_a_password_hash_is_attributed_to_replication(
    start_member, slow, monkeypatch
):
    member, hashed = start_member(), Deferred()
    monkeypatch.setattr(PasswordChecks, "run", lambda *_: hashed)
    grpc("UserAdd", pb.AuthUserAddRequest(name="ann", password="secret"))(member)
    finish_after(member, 0.1)
    hashed.callback("aGFzaA==")
    finish_after(member, 0.3)
    assert [phases(event) for event in slow] == [[100, 300, 0]]


def test_slow_write_is_logged_even_if_its_client_disconnects_before_it_commits(
    start_member, slow
):
    member = start_member()
    grpc("Put", PUT)(member)
    member.clock.rightNow += 0.4
    member.clients[-1].lose()
    assert [phases(event) for event in slow] == [[0, 400, 0]]


def test_slow_request_line_names_the_user_and_escapes_a_long_key(start_member, slow):
    member = start_member()
    token = member.enable_auth()
    grpc("Put", pb.PutRequest(key=b"\n\x1b" + b"k" * 999), token=token)(member)
    finish_after(member, 0.4)
    (line,) = map(formatEvent, slow)
    assert "by 'user root' from 10.0.0.7 took 400 ms" in line
    assert phases(slow[0]) == [0, 400, 0]
    assert line.isprintable()
    assert len(line) < 400


def test_slow_requests_are_logged_at_most_once_per_second_for_each_client(
    start_member, slow
):
    member = start_member()
    for address in ["flood"] * 20 + [f"host{number}" for number in range(10)]:
        Client(member, address).send(V2_PUT)
    finish_after(member, 0.4)
    assert len({event["principal"] for event in slow}) == LINES_PER_SECOND_MAX
    assert len(slow) == LINES_PER_SECOND_MAX
    member.wait(1)
    Client(member, "flood").send(V2_PUT)
    finish_after(member, 0.4)
    assert member.admission.slow_requests.count == 31
    assert len(slow) + sum(event["omitted"] for event in slow) == 31


def test_zero_threshold_disables_the_slow_request_log(start_member, slow):
    member = start_member(warning_unary_request_duration=0)
    grpc("Put", PUT)(member)
    finish_after(member, 0.4)
    assert not slow


def test_waiting_for_a_lock_is_not_a_slow_request(start_member, slow):
    member = start_member()
    lease = member.call("LeaseGrant", pb.LeaseGrantRequest(TTL=60)).ID
    client = member.post("a", "lock/lock", {"name": b"lock", "lease": lease})
    finish_after(member, 0.4)
    assert b"200 OK" in client.output
    assert not slow


@pytest.mark.parametrize("send", [send for send, _, _ in THROUGH_RAFT[:6]])
def test_pending_raft_operation_keeps_no_reference_to_a_disconnected_request(
    start_member, send
):
    member = start_member()
    send(member)
    node = member.components.node
    (waiter,) = [*node.proposals._waiters.values(), *node.reads._queued]
    assert waiter.timing.request is not None
    for connection in list(member.site.connections):
        connection.connectionLost()
    member.clients.clear()
    assert waiter.timing.request is None
