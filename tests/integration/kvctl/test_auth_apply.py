"""``kvctl auth`` and ``drain`` against real members of kvd and etcd, with logins."""

import json
import subprocess
import sys
from base64 import b64encode
from contextlib import ExitStack, contextmanager
from functools import partial
from urllib.request import Request

import pytest

from kvd.client.sync import Client
from kvd.client.v3 import PermissionDenied, prefix
from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import require
from tests.support.polling import WAIT_TIMEOUT_SECONDS as WAIT
from tests.support.polling import until
from tests.support.servers import (
    CHEAP_PASSWORDS,
    Implementation,
    call_v3,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)
from tests.support.tls_members import CertificateDirectory, tls_cluster
from tests.support.urls import open_url
from tests.unit.cli.kvctl.conftest import run_kvctl

pytestmark = pytest.mark.slow

BEFORE = """\
roles:
  ops:
  - {access: readwrite, prefix: /ops/}
  web:
  - {access: readwrite, prefix: /web/}
users:
  ann: [web]
  bob: [web]
  cat: [ops]
  root: [root]
"""
# Ann keeps her access through another role. Bob's old role gains a prefix as he leaves.
AFTER = """\
roles:
  ops:
  - {access: readwrite, prefix: /ops/}
  shop:
  - {access: readwrite, prefix: /web/}
  web:
  - {access: read, prefix: /secret/}
users:
  ann: [shop]
  bob: []
  cat: [ops]
  dan: [web]
  root: [root]
"""


@contextmanager
def running(server):
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


def as_root(server):
    return ("--endpoints", server.url, "--user", "root:pw", *LONG_TIMEOUTS)


def kvctl(server, line, document=""):
    return run_kvctl(*as_root(server), *line.split(), stdin=document.encode())


@pytest.fixture(scope="module", params=Implementation, ids=lambda it: it.name.lower())
def shared_member(request, tmp_path_factory):
    make = request.param
    require(make is Implementation.KVD or not missing_tools("etcd"), "etcd")
    options = {"enable-grpc-gateway": True, **CHEAP_PASSWORDS}
    with running(
        single_member(make, tmp_path_factory.mktemp("m"), **options)
    ) as server:
        for name in ("root", "ann", "bob", "cat", "dan"):
            assert kvctl(server, f"user add {name}:pw").status == 0
        assert kvctl(server, "auth enable").status == 0
        yield server


@pytest.fixture
def member(shared_member):
    assert kvctl(shared_member, "auth apply - --prune", BEFORE).status == 0
    return shared_member


def test_watches_and_logins_of_users_who_keep_their_access_survive(member):
    def client(name):
        return stack.enter_context(Client([member.url], auth=(name, "pw")))

    with ExitStack() as stack:
        root, bob = client("root"), client("bob")
        revision = bob.put("/web/a", "before")
        watches = [
            client(name).watch(prefix(path), after=revision)
            for name, path in (("ann", "/web/"), ("cat", "/ops/"))
        ]
        token = call_v3(member, "auth/authenticate", name="cat", password="pw")["token"]
        for value in ("first", "second"):
            for watch, key in zip(watches, ("/web/a", "/ops/a"), strict=True):
                root.put(key, value)
                assert [event.kv.text for event in watch.next(WAIT)] == [value]
            assert kvctl(member, "auth apply - --prune", AFTER).status == 0
        with pytest.raises(PermissionDenied):
            bob.get("/web/a")
    body = json.dumps({"key": b64encode(b"/ops/a").decode()}).encode()
    request = Request(f"{member.url}/v3/kv/range", body, {"Authorization": token})
    with open_url(request) as response:
        assert json.load(response)["count"] == "1"
    assert kvctl(member, "auth export").out == AFTER


def test_stream_of_a_user_who_changes_roles_is_never_canceled(member):
    """The Python client would hide a cancellation, by watching again."""
    token = call_v3(member, "auth/authenticate", name="ann", password="pw")["token"]
    body = json.dumps({"create_request": {"key": b64encode(b"/web/w").decode()}})
    request = Request(f"{member.url}/v3/watch", body.encode(), {"Authorization": token})
    with open_url(request) as stream:
        assert json.loads(stream.readline())["result"]["created"]
        assert kvctl(member, "auth apply - --prune", AFTER).status == 0
        kvctl(member, "put /web/w 1")
        results = (json.loads(line)["result"] for line in stream if line.strip())
        assert "events" in next(it for it in results if it.keys() - {"header"})


def test_killed_run_is_finished_by_the_next(member, tmp_path):
    (tmp_path / "accounts.yml").write_text(AFTER)
    words = ("auth", "apply", str(tmp_path / "accounts.yml"), "--prune")
    command = [sys.executable, "-m", "kvd.cli.kvctl", *as_root(member), *words]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        process.kill()
    # The killed run's last request may still be in flight, and make one run fail.
    assert any(kvctl(member, "auth apply - --prune", AFTER).status == 0 for _ in "12")
    assert kvctl(member, "auth export").out == AFTER


def test_only_root_can_see_the_accounts(member):
    assert "bob   web" in kvctl(member, "auth who-can /web/a").out
    for line in ("auth who-can /web/a", "auth export"):
        result = kvctl(member, f"{line} --user bob:pw")
        assert (result.out, "permission denied" in result.err) == ("", True)


def test_permission_that_etcd_does_not_reduce_is_given_to_nobody_new(member):
    template = (
        "roles: {{two: [{{access: read, key: /t/, literal: true}}, "
        "{{access: {}, prefix: /t/}}]}}\nusers: {{bob: [{}]}}"
    )
    assert kvctl(member, "auth apply -", template.format("readwrite", "")).status == 0
    result = kvctl(member, "auth apply -", template.format("read", "two"))
    if member.implementation is Implementation.KVD:
        assert result.status == 0
    rows = kvctl(member, "auth who-can /t/a").out.splitlines()
    assert not any("bob" in row and "readwrite" in row for row in rows)
    assert result.status == 0 or "give that role a new name" in result.err


def test_team_drains_its_own_instance(member):
    key = "/web/shop/1"
    with (
        Client([member.url], auth=("ann", "pw")) as client,
        client.registry("/web", ttl=6).register("shop", "1", "a:80") as registration,
    ):
        assert kvctl(member, f"drain {key} --user cat:pw").status != 0
        assert kvctl(member, f"drain {key} --user ann:pw").status == 0
        assert client.get(key).text == '{"drained":"maintenance"}'
        assert kvctl(member, f"undrain {key} --user ann:pw").status == 0
        until(lambda: client.get(key) and registration.is_registered)


def test_certificate_names_the_caller_and_its_revocation_is_explained(tmp_path):
    def with_certificate(name, line, document=""):
        words = f"--endpoints {server.options['advertise-client-urls']} {line}".split()
        environ = {
            "KVCTL_CACERT": files.file("ca.pem"),
            "KVCTL_CERT": files.file(f"client-{name}.pem"),
            "KVCTL_KEY": files.file(f"client-{name}.key"),
        }
        return run_kvctl(
            *LONG_TIMEOUTS, *words, stdin=document.encode(), environ=environ
        )

    files = CertificateDirectory(tmp_path / "tls")
    files.make("--revoke", "bert")
    anna = partial(with_certificate, "anna")
    with running(*tls_cluster(tmp_path, files, 1)) as server:
        anna("user add root --no-password")
        assert anna("auth apply -", f"{BEFORE}  anna: [root]\n").status == 0
        assert anna("auth enable").status == 0
        assert "anna would lose the root" in anna("auth apply - --prune", AFTER).err
        assert anna("auth apply -", AFTER).status == 0
        assert "dan " in anna("auth who-can /secret/a").out
        assert anna("drain /web/shop/1 --absent").status == 0
        assert anna("undrain /web/shop/1").status == 0
        for line in ("auth export", "register /web/shop/1 a:80 -- /no/such/program"):
            result = with_certificate("bert", line)
            assert (result.status != 127, "revoked" in result.err) == (True, True)
