"""Compares the members, machines, version, health and stats endpoints with etcd."""

import pytest

from tests.conformance.non_key_endpoints_helpers import COUNTED
from tests.conformance.rows import names, row

pytestmark = pytest.mark.oracle

BESIDE = [
    row("the version", "GET /version", "GET /version?x=y"),
    row("the health", "GET /health", "GET /health?exclude=NOSPACE"),
    row(
        "the machines",
        "GET /v2/machines",
        "HEAD /v2/machines",
        "GET /v2/machines?x=%zz",
    ),
    row("the members", "GET /v2/members", "GET /v2/members/", "GET /v2/members?x=%zz;"),
    row("the leader", "GET /v2/members/leader", "GET /v2/members/leader?x=1"),
    row(
        "other things below members are not found",
        "GET /v2/members/leader/",
        "GET /v2/members/1",
        "GET /v2/members/ddd67b312462fd7b",
        "GET /v2/members/a/b",
        "GET /v2/membersX",
        "GET /v2/members/Leader",
    ),
    row(
        "the log level",
        "GET /config/local/log",
        "HEAD /config/local/log",
        "POST /config/local/log x",
        "DELETE /config/local/log",
        "OPTIONS /config/local/log",
        "GET /config/local/log/",
        'PUT /config/local/log {"Level":"INFO"}',
        'PUT /config/local/log {"level":"w"} and more',
        'PUT /config/local/log {"Level":"X<>"}',
        'PUT /config/local/log {"Level":5}',
        'PUT /config/local/log {"Level":null}',
        'PUT /config/local/log {"Level":"ERROR"',
        "PUT /config/local/log [1]",
        "PUT /config/local/log null",
        "PUT /config/local/log {}",
        "PUT /config/local/log",
        'PUT /config/local/log {"LEVEL":"1","Level":"E"}',
    ),
    row(
        "HTTP methods of the operator endpoints",
        "HEAD /health",
        "PUT /health",
        "HEAD /debug/vars",
        "PUT /debug/vars x",
        "DELETE /debug/vars",
        "OPTIONS /debug/vars",
        "OPTIONS /metrics",
        "GET /metrics/",
        "GET /debug/vars/",
        "GET /debug",
    ),
    row(
        "health checks can be excluded",
        "GET /health?exclude=",
        "GET /health?exclude=x&exclude=NOSPACE",
        "GET /health?exclude=NOSPACE;a=%zz",
    ),
    row("self statistics", "GET /v2/stats/self"),
    row("statistics about followers", "GET /v2/stats/leader"),
]


ROWS = [*BESIDE, *COUNTED]


@pytest.mark.parametrize("row", ROWS, ids=names(ROWS))
def test_non_key_endpoints_match_etcd(row, agree) -> None:
    agree(row)
