"""Tests ``history`` and ``undo`` with real users, and with etcd."""

import json

import pytest

from kvd.client import RequestRejected, sync
from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import require
from tests.support.servers import (
    Implementation,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)
from tests.unit.cli.kvctl.conftest import run_kvctl

HOSTILE_NAME = "007\x1b[2J<b>"


def serve(implementation, directory, **options):
    server = single_member(implementation, directory, **options)
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


def kvctl(server, line, user=""):
    login = ("--user", f"{user}:pw") if user else ()
    return run_kvctl("--endpoints", server.url, *LONG_TIMEOUTS, *login, *line.split())


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    directory = tmp_path_factory.mktemp("secured")
    for server in serve(Implementation.KVD, directory, **{"bcrypt-cost": 4}):
        lines = ["role add app", "role grant-permission app readwrite /app/ --prefix"]
        for user, role in [("root", "root"), ("007", "app"), (HOSTILE_NAME, "app")]:
            lines += [f"user add {user}:pw", f"user grant-role {user} {role}"]
        for line in ["role add root", *lines, "auth enable"]:
            assert kvctl(server, line).status == 0, line
        yield server


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    require(not missing_tools("etcd"), "etcd")
    directory = tmp_path_factory.mktemp("etcd")
    yield from serve(Implementation.ETCD, directory, **{"enable-grpc-gateway": True})


def test_names_of_users_stay_text(secured):
    kvctl(secured, "put /app/name 1", "007")
    kvctl(secured, "put /app/name 2", HOSTILE_NAME)
    table = kvctl(secured, "history /app/name", "007").out
    assert [row.split()[2] for row in table.splitlines()[1:]] == [
        r"007\x1b[2J<b>",
        "007",
    ]
    with sync.Client([secured.url], auth=("007", "pw")) as client:
        assert [it.user for it in client.history("/app/name")] == [HOSTILE_NAME, "007"]


def test_restricted_user_undoes_with_a_prefix(secured):
    kvctl(secured, "put /app/limit 1", "007")
    written = json.loads(kvctl(secured, "put /app/limit 2 -w json", "root").out)
    undo = f"undo {written['header']['revision']}"
    denied = kvctl(secured, undo, "007")
    assert denied.status == 1
    assert "pass --prefix" in denied.err
    assert kvctl(secured, f"{undo} --prefix /app/", "007").status == 0
    assert kvctl(secured, "get /app/limit --raw", "007").out == "1"


def test_history_of_etcd_names_its_compaction(etcd):
    for line in ["put /a 1", "put /a 2", "put /a 3"]:
        kvctl(etcd, line)
    whole = kvctl(etcd, "history /a")
    assert (len(whole.out.splitlines()), whole.err) == (4, "")
    kvctl(etcd, "compaction 3")
    cut = kvctl(etcd, "history /a")
    assert cut.out.split() == [
        "REVISION",
        "ACTION",
        "VALUE",
        "4",
        "put",
        "3",
        "3",
        "put",
        "2",
    ]
    assert "up to revision 3 was compacted" in cut.err


@pytest.mark.parametrize(
    "line", ["history / --prefix", "history /a --diff", "get /a --at 1h", "undo 2"]
)
def test_commands_that_need_stamps_say_that_etcd_has_none(etcd, line):
    result = kvctl(etcd, line)
    assert (result.status, result.out) == (1, "")
    assert "cannot list changes" in result.err


def test_client_says_that_etcd_lists_no_changes(etcd):
    with (
        sync.Client([etcd.url]) as client,
        pytest.raises(RequestRejected, match="cannot list changes"),
    ):
        client.history("/a")
