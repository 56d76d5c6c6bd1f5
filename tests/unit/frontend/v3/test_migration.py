"""The Migration service, through the gateway and all its checks."""

import pytest

from kvd.frontend.v3.migration import MigrationService
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.importing import BAD_REVISIONS
from tests.unit.features.audit.v3_helpers import AuditedPort, base64, put


@pytest.fixture
def member(tmp_path):
    return AuditedPort(tmp_path)


def import_key(member, **fields):
    kv = put("a", create_revision=5, mod_revision=2**50 + 1, version=2) | fields
    return member.fetch("kvd/import", {"kvs": [kv]})


def test_key_import_is_applied_and_audited_without_its_values(member):
    assert import_key(member)["header"]["revision"] == str(2**50 + 1)
    (line,) = member.lines.take()
    assert line["what"] == "kvdpb.Migration/ImportKeys"
    assert (line["keys"], line["revision"], line["result"]) == (["a"], 2**50 + 1, "ok")
    assert "secret" not in member.lines.text


def test_invalid_key_import_is_rejected(member):
    assert import_key(member, version=0)["message"] == BAD_REVISIONS.text


def test_imported_keys_count_against_the_backend_quota(member):
    limit = member.api.context.quota.limit
    limit.current = limit.current._replace(enforced_bytes=2000)
    for _ in range(10):  # neither reservations nor replaced values add up
        assert "header" in import_key(member)
    response = import_key(member, value=base64("x" * 2000))
    assert response["message"] == rpc_errors.NO_SPACE.text


def test_write_permission_for_all_keys_is_not_enough_to_import(member):
    everything = {"permType": "READWRITE", "key": "AA==", "range_end": "AA=="}
    member.fetch("auth/role/add", {"name": "ann"})
    member.fetch("auth/role/grant", {"name": "ann", "perm": everything})
    for user in ("root", "ann"):
        member.fetch("auth/user/add", {"name": user, "password": f"{user}'s"})
        member.fetch("auth/user/grant", {"user": user, "role": user})
    member.fetch("auth/enable", {})
    member.become("ann")
    assert "header" in member.fetch("kv/put", put("a"))
    assert import_key(member)["message"] == rpc_errors.PERMISSION_DENIED.text
    member.become("root")
    assert "header" in import_key(member)


def test_write_without_its_own_handler_is_served_within_the_quota(
    monkeypatch, tmp_path
):
    monkeypatch.delattr(MigrationService, "import_keys")
    member = AuditedPort(tmp_path)
    limit = member.api.context.quota.limit
    limit.current = limit.current._replace(enforced_bytes=2000)
    assert import_key(member)["header"]["revision"] == str(2**50 + 1)
    response = import_key(member, value=base64("x" * 2000))
    assert response["message"] == rpc_errors.NO_SPACE.text
    assert "header" in member.fetch("auth/role/add", {"name": "x" * 100})
