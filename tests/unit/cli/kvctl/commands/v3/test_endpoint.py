"""Tests for the responses that ``kvctl endpoint health`` accepts as healthy."""

import pytest

from kvd.cli.kvctl.connection.transport import BlockingTransport
from tests.unit.cli.kvctl.conftest import run_kvctl
from tests.unit.cli.kvctl.fake_transport import FakeTransport


@pytest.mark.parametrize(
    ("response", "status"), [({"header": {"revision": "1"}}, 0), ({"status": "ok"}, 1)]
)
def test_endpoint_health_requires_a_v3_response(monkeypatch, response, status):
    monkeypatch.setattr(BlockingTransport, "send", FakeTransport([response] * 2).send)
    result = run_kvctl("endpoint", "health")
    assert result.status == status
    assert ("not from the v3 API" in result.err) == bool(status)
