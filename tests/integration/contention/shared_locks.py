"""
Checks the semaphore and the read-write lock under faults, for each client and server.

``make lock-contention`` runs this.
"""

import pytest

from tests.integration.conftest import require
from tests.integration.contention.checkers import check_read_write_lock, check_semaphore
from tests.integration.contention.settings import HERE, REPRODUCE, SECONDS
from tests.integration.contention.shared_lock_roles import (
    CLIENTS,
    ROLES,
    SLOTS,
    run_workers,
)
from tests.support.servers import (
    Implementation,
    cluster,
    kill_all,
    missing_tools,
    start_all,
)


@pytest.fixture(scope="module", params=Implementation, ids=lambda kind: kind.value)
def members(request, tmp_path_factory):
    require(not missing_tools("etcd"), "etcd 3.4")
    directory = tmp_path_factory.mktemp("members")
    servers = cluster(request.param, directory, 3, **{"enable-grpc-gateway": True})
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


@pytest.mark.parametrize("client", CLIENTS)
def test_shared_locks_keep_their_guarantees(members, tmp_path, monkeypatch, client):
    monkeypatch.setenv("TEST_CONTENTION_CLIENT", client)
    record = run_workers(members, tmp_path, ROLES, SECONDS)
    assert record.broken() == []
    assert check_semaphore(record, SLOTS) + check_read_write_lock(record) == [], (
        REPRODUCE
    )
    assert check_semaphore(record, SLOTS - 1), "the semaphore was never full"


def test_checkers_catch_contenders_that_do_not_wait(members, tmp_path):
    roles = [f"{HERE}.shared_lock_roles:never_wait", *ROLES]
    record = run_workers(members, tmp_path, roles, 0)
    assert check_semaphore(record, SLOTS)
    assert check_read_write_lock(record)
