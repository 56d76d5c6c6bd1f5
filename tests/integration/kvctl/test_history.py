"""Tests ``history`` and ``undo`` with real users, and with etcd."""

import json

import pytest

from kvd.client import RequestRejected, sync
from kvd.client.v3 import Delete
from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import require
from tests.support.servers import (
    HOST,
    Implementation,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl

HOSTILE_NAME = "007\x1b[2J<b>"


def serve(implementation, directory, **options):
    server = single_member(implementation, directory, **options)
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


def kvctl(server, line, user="", stdin=""):
    login = ("--user", f"{user}:pw") if user else ()
    words = ("--endpoints", server.url, *LONG_TIMEOUTS, *login, *line.split())
    return run_kvctl(*words, stdin=stdin.encode())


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


@pytest.mark.parametrize("name", ["-", "?", "root ", "'-'"])
def test_name_that_would_look_like_another_is_quoted(secured, name):
    root = ("--endpoints", secured.url, *LONG_TIMEOUTS, "--user", "root:pw")
    run_kvctl(*root, "user", "add", "--", f"{name}:pw")
    run_kvctl(*root, "user", "grant-role", name, "app")
    assert kvctl(secured, "put /app/lookalike 1", name).status == 0
    assert (
        f"  '{name}'  " in kvctl(secured, "history /app/lookalike --limit 1", "007").out
    )


def test_stamp_names_the_user_of_a_certificate(tmp_path):
    files = CertificateDirectory(tmp_path / "certificates")
    (server,) = tls_cluster(tmp_path, files, 1)

    def with_certificate(name, line):
        result = run_kvctl(
            *("--endpoints", f"https://{HOST}:{secure_port(server)}", *LONG_TIMEOUTS),
            *("--cacert", files.file("ca.pem")),
            *("--cert", files.file(f"client-{name}.pem")),
            *("--key", files.file(f"client-{name}.key")),
            *line.split(),
        )
        assert result.status == 0, result.err
        return result.out

    try:
        start_all([server])
        for line in [
            "user add root:pw",
            "user add anna --no-password",
            "user grant-role anna root",
            "auth enable",
        ]:
            with_certificate("root", line)
        with_certificate("anna", "put /a 1")
        with_certificate("anna", "--user root:pw put /a 2")
        with_certificate("anna", "undo 3")
        with_certificate("anna", "del /a")
        listed = json.loads(with_certificate("root", "history /a -w json"))
    finally:
        kill_all([server])
    users = [change["user"] for change in listed["changes"]]
    assert users == ["anna", "anna", "root", "anna"]


def test_restricted_user_undoes_with_a_prefix(secured):
    kvctl(secured, "put /app/limit 1", "007")
    written = json.loads(kvctl(secured, "put /app/limit 2 -w json", "root").out)
    undo = f"undo {written['header']['revision']}"
    denied = kvctl(secured, undo, "007")
    assert denied.status == 1
    assert "pass --prefix" in denied.err
    assert kvctl(secured, f"{undo} --prefix /app/", "007").status == 0
    assert kvctl(secured, "get /app/limit --raw", "007").out == "1"


def test_restricted_user_undoes_their_own_revision_without_a_prefix(secured):
    for line in [
        "role add ends",
        "role grant-permission ends readwrite /ends/a",
        "role grant-permission ends readwrite /ends/z",
        "user add ends:pw",
        "user grant-role ends ends",
        "put /ends/a 1",
        "put /ends/z 1",
    ]:
        assert kvctl(secured, line, "root").status == 0
    # The user may not read the keys between these two.
    with sync.Client([secured.url], auth=("ends", "pw")) as client:
        revision = client.txn(then=[Delete("/ends/a"), Delete("/ends/z")]).revision
    assert kvctl(secured, f"undo {revision}", "ends").status == 0
    assert kvctl(secured, "get /ends/z --raw", "ends").out == "1"


def test_author_selects_changes_and_the_limit_counts_those(secured):
    for value, user in enumerate(["007", "007", "root", "007", "root"]):
        kvctl(secured, f"put /app/authors {value}", user)
    for limit, values in [(2, "31"), (3, "310")]:
        line = f"history /app/authors --author 007 --limit {limit}"
        result = kvctl(secured, line, "007")
        assert [row[-1] for row in result.out.splitlines()[1:]] == [*values]
        assert ("raise --limit" in result.err) == (limit == 2)


def test_user_who_may_only_read_can_preview_a_large_undo(secured):
    for line in [
        "role add viewer",
        "role grant-permission viewer read /app/ --prefix",
        "user add viewer:pw",
        "user grant-role viewer viewer",
        f"put /app/large {'v' * 1_200_000}",
    ]:
        assert kvctl(secured, line, "root").status == 0
    deleted = json.loads(kvctl(secured, "del /app/large -w json", "root").out)
    undo = f"undo {deleted['header']['revision']} --prefix /app/"
    assert kvctl(secured, f"{undo} --dry-run", "viewer").status == 0
    assert "permission denied" in kvctl(secured, undo, "viewer").err


def write_too_many_keys(server, prefix):
    """Write more keys than can be undone in one revision, and return the revision."""
    document = json.dumps(dict.fromkeys(range(2001), "v"))
    applied = kvctl(server, f"apply - {prefix} --format json -w json", "007", document)
    return json.loads(applied.out)["revision"]


def follow_hint(server, revision, prefix, subcommand):
    """Run the pipeline that a failed undo suggests, and return the prefix's values."""
    hint = kvctl(server, f"undo {revision} --prefix {prefix}", "007").err
    (line,) = [it for it in hint.splitlines() if f"| kvctl {subcommand} " in it]
    _, export, load = line.replace("PREFIX", prefix).replace("|", "").split("kvctl")
    assert kvctl(server, load, "007", kvctl(server, export, "007").out).status == 0
    return kvctl(server, f"get {prefix} --prefix --print-value-only", "007").out.split()


def test_hint_for_a_large_deletion_keeps_later_writes(secured):
    revision = write_too_many_keys(secured, "/app/deleted/") + 1
    kvctl(secured, "del /app/deleted/ --prefix", "007")
    kvctl(secured, "put /app/deleted/0 later", "007")
    values = follow_hint(secured, revision, "/app/deleted/", "import")
    assert values == ["later", *["v"] * 2000]


def test_hint_for_a_large_write_removes_the_keys_that_it_created(secured):
    kvctl(secured, "put /app/created/0 old", "007")
    revision = write_too_many_keys(secured, "/app/created/")
    assert follow_hint(secured, revision, "/app/created/", "apply") == ["old"]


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
