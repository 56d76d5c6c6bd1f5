"""What a write leaves in the audit log and the quota when its client has left."""

import pytest

from kvd.server.service import KvdService
from kvd.store.protobuf import messages as pb
from tests.support.audit_lines import AuditLines
from tests.support.client_port import Client

pytestmark = pytest.mark.source_only("patches compiled code")

QUOTA_BYTES = 10_000
VALUE = b"v" * 1000
PUT = pb.PutRequest(key=b"a", value=VALUE)
ABANDONED = ("unknown", "CANCELLED")
APPLIED = ("ok", None)


def v2_put(member):
    head = f"PUT /v2/keys/a?value={VALUE.decode()} HTTP/1.1\r\nHost: k\r\n\r\n"
    return Client(member, "leaver").send(head)


def gateway_put(member):
    return member.post("leaver", "kv/put", {"key": b"a", "value": VALUE})


def grpc_call(member, method, request):
    client = member.connect("leaver")
    client.start(method, request)
    client.exchange()
    return client


def grpc_put(member):
    return grpc_call(member, "Put", PUT)


def grpc_txn(member):
    request = pb.TxnRequest(success=[pb.RequestOp(request_put=PUT)])
    return grpc_call(member, "Txn", request)


def lease_grant(member):
    return member.post("leaver", "lease/grant", {"TTL": 600})


KEY_WRITES = [v2_put, gateway_put, grpc_put, grpc_txn]


@pytest.fixture
def lines(tmp_path):
    return AuditLines(tmp_path)


@pytest.fixture
def member(start_member, lines, monkeypatch):
    """A member whose WAL writes wait for ``resume_disk``."""
    monkeypatch.setattr(KvdService, "_create_audit_log", lambda _: lines.log)
    monkeypatch.setattr(lines.log, "open", lambda: None)  # It is already open.
    member = start_member(audit_log=str(lines.path), quota_backend_bytes=QUOTA_BYTES)
    member.harness.worker.held = True
    return member


def resume_disk(member):
    member.harness.worker.release()
    member.wait(0.2)


def stored_bytes(member):
    return member.components.v2.size + member.v3.size


def reserved_bytes(member):
    return QUOTA_BYTES - stored_bytes(member) - member.components.quota.free_bytes


def audited(lines):
    own = [line for line in lines.take() if line["address"] == "leaver"]
    return [(line["result"], line.get("status")) for line in own]


@pytest.mark.parametrize("write", [*KEY_WRITES, lease_grant])
def test_abandoned_write_keeps_its_quota_until_it_is_applied_and_audited(
    member, lines, write
):
    before = stored_bytes(member)
    client = write(member)
    member.settle()
    cost = reserved_bytes(member)
    client.lose()
    member.settle()
    assert audited(lines) == [ABANDONED]
    assert reserved_bytes(member) == cost > 0
    resume_disk(member)
    assert audited(lines) == [APPLIED]
    assert reserved_bytes(member) == 0
    assert stored_bytes(member) > before


@pytest.mark.parametrize("write", [v2_put, grpc_put])
def test_abandoned_write_that_times_out_releases_its_quota_but_is_still_audited(
    member, lines, write
):
    client = write(member)
    member.settle()
    client.lose()
    member.wait(member.components.node.request_timeout_seconds + 1)
    assert (audited(lines), reserved_bytes(member)) == ([ABANDONED], 0)
    resume_disk(member)
    member.wait(3)
    assert (audited(lines), reserved_bytes(member)) == ([APPLIED], 0)


@pytest.mark.parametrize("write", [v2_put, gateway_put, lease_grant])
def test_write_abandoned_in_the_outbox_releases_its_quota_at_once(member, lines, write):
    before = stored_bytes(member)
    client = write(member)
    assert reserved_bytes(member) > 0
    client.lose()
    assert reserved_bytes(member) == 0
    resume_disk(member)
    assert audited(lines) == [ABANDONED]
    assert stored_bytes(member) == before


@pytest.mark.parametrize("leaves", [True, False])
@pytest.mark.parametrize("write", KEY_WRITES)
def test_write_that_waits_for_space_is_proposed_only_if_its_client_stays(
    member, lines, write, leaves
):
    before = stored_bytes(member)
    # This put reserves most of the quota, and then fails for lack of its lease.
    value = bytes(QUOTA_BYTES - before - len(VALUE))
    member.post("other", "kv/put", {"key": b"b", "value": value, "lease": 1})
    member.settle()
    taken = reserved_bytes(member)
    client = write(member)
    member.settle()
    assert reserved_bytes(member) == taken
    if leaves:
        client.lose()
    resume_disk(member)
    assert audited(lines) == [ABANDONED if leaves else APPLIED]
    assert reserved_bytes(member) == 0
    assert (stored_bytes(member) == before) == leaves
