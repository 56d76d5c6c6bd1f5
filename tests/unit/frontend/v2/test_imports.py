"""``/v2/import``."""

import json

import pytest

from kvd.errors import UnavailableReason
from kvd.features.audit.v2 import Audit
from tests.support.audit_lines import AuditLines
from tests.support.client_port import Port
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth

INDEXES = "createdIndex=5&modifiedIndex=7"


@pytest.mark.parametrize("value", ["1", "x" * 200_000], ids=["short", "long"])
def test_imported_key_keeps_its_created_and_modified_indexes(port, value):
    form = f"{INDEXES}&ttl=60&value={value}"
    assert port.request("PUT", "/v2/import/a/b", form).status == 200
    node = json.loads(port.request("GET", "/v2/keys/a/b").body)["node"]
    assert (node["createdIndex"], node["modifiedIndex"]) == (5, 7)
    assert (node["value"], node["ttl"]) == (value, 60)


@pytest.mark.parametrize(
    ("method", "key", "form", "status"),
    [
        ("POST", "/a", INDEXES, 405),
        ("PUT", "/", INDEXES, 400),
        ("PUT", "/a" * 5000, INDEXES, 400),
        ("PUT", "/a", "createdIndex=5", 400),
        ("PUT", "/a", "createdIndex=-5&modifiedIndex=7", 400),
        ("PUT", "/a", "createdIndex=9&modifiedIndex=7", 400),
    ],
    ids=["method", "root", "depth", "missing", "negative", "order"],
)
def test_invalid_key_import_is_rejected(port, method, key, form, status):
    assert port.request(method, f"/v2/import{key}", form).status == status
    assert port.v2.index == 0


@pytest.mark.parametrize(
    ("reason", "status"),
    [(UnavailableReason.FEATURE_LEVEL, 404), (UnavailableReason.DISK_FULL, 500)],
)
def test_import_returns_404_only_if_the_cluster_feature_level_is_too_low(
    port, reason, status
):
    port.member.reject_requests(reason)
    assert port.request("PUT", "/v2/import/a", INDEXES).status == status


def test_only_root_may_import_and_every_attempt_is_audited(tmp_path):
    lines = AuditLines(tmp_path)
    port = Port(audit=Audit(lines.log))
    enable_auth(port)
    for user, status in (("ann", 401), ("root", 200)):
        headers = f"{basic_auth_header(user)}\r\n"
        assert port.request("PUT", "/v2/import/a/x", INDEXES, headers).status == status
    assert [(line["what"], line["user"], line["result"]) for line in lines.take()] == [
        ("PUT /v2/import/a/x", "ann", "refused"),
        ("PUT /v2/import/a/x", "root", "ok"),
    ]
