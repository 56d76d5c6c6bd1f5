"""
Runs the v2 and gateway cases against the Klein application in a stock ``Site``.

Here ``/v2/keys`` and the gateway use their Klein routes instead of the fast path. To
keep the run short, the cases alternate between plain HTTP and mutual TLS.
"""

import re
from collections.abc import Iterator
from itertools import cycle

import pytest

from tests.conformance import (
    test_gateway,
    test_json,
    test_keys,
    test_non_key_endpoints,
    test_watch,
)
from tests.conformance.auth_helpers import SWITCH, USERS
from tests.conformance.conftest import ALIKE, check
from tests.conformance.side_by_side import ComparedServer, ServerPair
from tests.conformance.stock_site_server import SiteServer
from tests.support.servers import (
    Implementation,
    Server,
    kill_all,
    single_member,
    start_all,
)

pytestmark = pytest.mark.oracle

# Skip raw steps, which would test Twisted's HTTP parser, and log level changes, which
# an embedded member does not support. The other skipped steps are slow.
SKIPPED_STEP = re.compile(r"RawStep\(|.*/config/local/log|until |pause |\d+ x ")
V2_ROWS = [
    row
    for module in (
        test_keys,
        test_watch,
        test_non_key_endpoints,
        test_json,
    )
    for row in module.ROWS
    if not any(SKIPPED_STEP.match(str(step)) for step in row.steps)
]


def cases(rows):
    return [
        pytest.param(entrance, row, id=f"{entrance}-{row.name}")
        for row, entrance in zip(rows, cycle(("port", "tls_port")))
    ]


@pytest.fixture(scope="module")
def servers(oracle, tmp_path_factory) -> Iterator[tuple[Server, SiteServer]]:
    options = {**ALIKE, "enable-grpc-gateway": True}
    etcd = single_member(
        Implementation.ETCD, tmp_path_factory.mktemp("etcd"), **options
    )
    kvd = SiteServer(tmp_path_factory.mktemp("site"))
    try:
        start_all([etcd])
        start_all([kvd])
        yield etcd, kvd
        assert "Traceback" not in kvd.final_log()
    finally:
        kill_all([etcd, kvd])


@pytest.fixture(scope="module")
def site_pair(servers) -> ServerPair:
    return ServerPair(*(ComparedServer(server.port) for server in servers))


@pytest.mark.parametrize(("entrance", "row"), cases(V2_ROWS))
def test_v2_api_mounted_in_a_twisted_site_matches_etcd(
    servers, site_pair, entrance, row
):
    site_pair.subject.port = getattr(servers[1], entrance)
    check(site_pair, row)


@pytest.mark.parametrize(("entrance", "row"), cases(test_gateway.ROWS))
def test_v3_gateway_mounted_in_a_twisted_site_matches_etcd(servers, entrance, row):
    etcd, kvd = servers
    members = [
        test_gateway.Member(port) for port in (etcd.port, getattr(kvd, entrance))
    ]
    test_gateway.test_gateway_responses_match_etcd(members, row)


def test_client_certificate_identifies_the_user(servers):
    _, kvd = servers
    guest, root = ComparedServer(kvd.port), ComparedServer(kvd.tls_port)
    try:
        account = '{"user":"root","password":"pw"}'
        assert guest.fetch("PUT", f"{USERS}/root", account).code == 201
        assert guest.fetch("PUT", SWITCH).code == 200
        assert guest.fetch("GET", USERS).code == 401
        assert root.fetch("GET", USERS).code == 200
        assert root.fetch("DELETE", SWITCH).code == 200
    finally:
        guest.close()
        root.close()
