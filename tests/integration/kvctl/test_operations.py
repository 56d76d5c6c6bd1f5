"""Runs kvctl's operational commands with each combination of API and credentials."""

import shlex
from functools import partial
from itertools import count

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.support.servers import HOST, kill_all
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl

# A URL that is added twice in one second would get the ID of a removed member.
PEER_PORTS = count(10)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return CertificateDirectory(tmp_path_factory.mktemp("files"))


@pytest.fixture
def start(files, tmp_path):
    """Return a function that starts a TLS member, and returns a kvctl for it."""
    started = []

    def start(options):
        (member,) = tls_cluster(tmp_path, files, 1)
        member.options |= {"bcrypt-cost": 4, **options}
        started.append(member)
        member.start()
        member.wait_ready()
        return partial(kvctl, f"https://{HOST}:{secure_port(member)}", files)

    yield start
    kill_all(started)


def kvctl(url, files, line, certificate="bert", status=0):
    """Run a command line, check its exit status, and return all its output."""
    environ = {
        "KVCTL_ENDPOINTS": url,
        "KVCTL_CACERT": files.file("ca.pem"),
        "KVCTL_CERT": files.file(f"client-{certificate}.pem"),
        "KVCTL_KEY": files.file(f"client-{certificate}.key"),
    }
    result = run_kvctl(*LONG_TIMEOUTS, *shlex.split(line), environ=environ)
    assert status is None or result.status == status, (line, result)
    return result.out + result.err


def check_operations(run, flags="", certificate="bert"):
    """Run every operational command as a user who may change the membership."""
    run = partial(run, certificate=certificate)
    assert "name=m1 " in run(f"{flags} member list")
    assert "cluster is healthy" in run(f"{flags} cluster-health")
    url = f"https://{HOST}:{next(PEER_PORTS)}"
    added = run(f"{flags} member add m2 {url}").splitlines()[0].split()[6]
    run(f"{flags} member update {added} https://{HOST}:2")
    assert f"{added}[unstarted]: peerURLs=https://{HOST}:2" in run(
        f"{flags} member list"
    )
    run(f"{flags} member remove {added}")
    assert " leader " in run(f"{flags} top --once --interval 100ms")


def check_denied(run, api, flags=""):
    output = run(f"{flags} member add m2 https://{HOST}:1", status=1)
    assert f"needs a {api} user with the root role" in output


def enable_v3_auth(run, flags=""):
    for line in (
        "user add root:secret",
        "user add anna --no-password",
        "role add root",
        "user grant-role anna root",
        "auth enable",
    ):
        run(f"{flags} {line}")


def test_kvctl_operates_a_cluster_with_v2_disabled(start, tmp_path):
    run = start({"enable-v2": False})
    check_operations(run)
    enable_v3_auth(run)
    check_denied(run, "v3")
    check_denied(run, "v3", "--user root:wrong")
    check_operations(run, "--api 2 --user root:secret")
    check_operations(run, certificate="anna")
    assert "1 of 1 voting members are healthy" in run("check", "anna", status=None)

    # The certificate identifies the user, unless a user name is given.
    run("put /a 1", "anna")
    assert "permission denied" in run("get /a", "bert", status=1)
    run("--user root:wrong get /a", "anna", status=2)
    for flags, certificate in (("", "anna"), ("--user root:secret", "bert")):
        as_root = partial(run, certificate=certificate)
        as_root(f"{flags} export {tmp_path}/keys --prefix /a")
        as_root(f"{flags} import {tmp_path}/keys --prefix /copy")
    assert run("get --prefix / --keys-only", "anna").split() == [
        "/a",
        "/copy",
    ]


def test_kvctl_operates_a_cluster_with_v2_users(start):
    run = start({})
    for line in ("user add root:two", "auth enable"):
        run(f"--api 2 {line}")
    check_denied(run, "v2")
    check_operations(run, "--user root:two")
    check_operations(run, certificate="root")

    # If both APIs have users, the root users of either change the membership.
    enable_v3_auth(run, "--user root:two")
    check_operations(run, "--user root:secret")
    check_operations(run, "--user root:two")
    check_operations(run, certificate="root")
