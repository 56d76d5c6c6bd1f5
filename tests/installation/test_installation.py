"""
Uses an installed wheel with default options, on the lowest and pinned dependencies.

``TEST_WHEELS`` names finished wheels to test instead of one built from the checkout.
``TEST_DEPENDENCIES=newest`` leaves the versions to pip, and uses the running Python.
"""

import os
import re
import sys
from pathlib import Path

import grpc
import pytest

from kvd.store.protobuf import messages as pb
from tests.installation.installations import (
    CA_FILE,
    CERT_FILE,
    KEY_FILE,
    Installation,
    resolve_lowest_dependencies,
)
from tests.integration.clients.contract_checker import (
    CONTRACT,
    FLAVOR_NAMES,
    check_contract,
)
from tests.support import lock_contender
from tests.support.distributions import built, copy_project
from tests.support.pages import ROOT
from tests.support.pythons import PYTHON_VERSION, find_python

CLIENTS = """
import sys
from twisted.internet.task import react
from kvd.client import TLS, sync, v2

url, ca_file, cert_file, key_file = sys.argv[1:]
tls = TLS.from_files(ca_file=ca_file, cert_file=cert_file, key_file=key_file)
with sync.Client(url, tls=tls) as client:
    print(client.get("color").text)

async def main(reactor):
    client = v2.Client(reactor, [url], tls=tls)
    print((await client.get("/shape")).node.value)
    await client.close()

react(main)
"""
EMBEDDED = """
from twisted.internet.task import react
from kvd.api import Config, KvdService
from kvd.embedding import v3_client

async def main(reactor):
    member = KvdService(reactor=reactor, config=Config(data_dir="embedded"))
    member.startService()
    await member.serving
    client = v3_client(member)
    await client.put("place", "inside")
    print((await client.get("place")).text)
    await client.close()
    await member.stopService()

react(main)
"""
APPLICATION_TESTS = """
from kvd.client import sync

pytest_plugins = ["kvd.testing.fixtures"]

def test_member(kvd_member):
    client = kvd_member.client()
    kvd_member.result_of(client.set("/shape", "round"))
    assert kvd_member.result_of(client.get("/shape")).node.value == "round"

def test_cluster(kvd_cluster):
    client = kvd_cluster.v3_client()
    kvd_cluster.result_of(client.put("color", "green"))
    kvd_cluster.drop_leader()
    kvd_cluster.wait_for_leader()
    assert kvd_cluster.result_of(client.get("color")).text == "green"

def test_server(kvd_server):
    with sync.Client(kvd_server.url) as client:
        client.put("color", "blue")
        assert client.get("color").text == "blue"
"""


def setups():
    """Yield a wheel's path (or "" to build one), a Python and a choice of versions."""
    for wheel in os.environ.get("TEST_WHEELS", "").split() or [""]:
        if os.environ.get("TEST_DEPENDENCIES") == "newest":
            yield wheel, f"3.{sys.version_info.minor}", "newest"
        elif tag := re.search(r"-cp3(\d+)-", Path(wheel).name):
            yield wheel, f"3.{tag[1]}", "pinned"
        else:
            lowest = (wheel, PYTHON_VERSION, "lowest")
            yield pytest.param(*lowest, marks=pytest.mark.exhaustive)
            yield wheel, PYTHON_VERSION, "pinned"


@pytest.fixture
def installation(tmp_path):
    installation = Installation(tmp_path)
    yield installation
    installation.kill_member()


@pytest.mark.parametrize(("wheel", "version", "dependencies"), list(setups()))
def test_installed_wheel_works(installation, tmp_path, wheel, version, dependencies):
    python = find_python(version, tmp_path)
    if not wheel:
        wheel = built("wheel", copy_project(tmp_path / "source"), tmp_path / "wheel")
    wheel = Path(wheel).resolve()
    constraints = ROOT / "constraints.txt"
    if dependencies == "lowest":
        constraints = resolve_lowest_dependencies(python, tmp_path)
    elif dependencies == "newest":
        constraints = Path(os.devnull)
    installation.install(python, wheel, constraints)

    installation.start_member()
    check_build(installation, wheel, version)
    check_v2_and_v3(installation)
    check_grpc_needs_a_certificate(installation)
    check_locks(installation)
    check_password_login(installation)
    check_restart_after_kill(installation)
    assert installation.run("python", "-c", EMBEDDED) == "inside\n"
    check_unsuitable_token_key_is_rejected(installation)
    check_pytest_fixtures(installation)


def check_build(installation, wheel, version):
    log = installation.member.output()
    assert f"Python {version}." in log
    is_native = not wheel.name.endswith("-none-any.whl")
    assert (", compiled;" in log) == is_native


def check_v2_and_v3(installation):
    assert installation.kvctl("put color green") == "OK\n"
    assert installation.kvctl("--api 2 set /shape round") == "round\n"
    connection = (installation.url, CA_FILE, CERT_FILE, KEY_FILE)
    assert installation.run("python", "-c", CLIENTS, *connection) == "green\nround\n"


def check_grpc_needs_a_certificate(installation):
    def get_color(*files):
        pems = [(installation.directory / file).read_bytes() for file in files]
        credentials = grpc.ssl_channel_credentials(*pems)
        with grpc.secure_channel(installation.address, credentials) as channel:
            call = channel.unary_unary("/etcdserverpb.KV/Range")
            response = call(pb.RangeRequest(key=b"color").SerializeToString())
        return pb.RangeResponse.FromString(response).kvs[0].value

    assert get_color(CA_FILE, KEY_FILE, CERT_FILE) == b"green"
    with pytest.raises(grpc.RpcError):
        get_color(CA_FILE)


def check_locks(installation):
    connection = (installation.url, CA_FILE, CERT_FILE, KEY_FILE)
    for kind in lock_contender.KINDS:
        output = installation.run("python", lock_contender.__file__, kind, *connection)
        assert output == lock_contender.EXPECTED_OUTPUT, kind
    for flavor in FLAVOR_NAMES:
        check_contract(installation.run("python", CONTRACT, flavor, *connection))


def check_password_login(installation):
    installation.kvctl("user add root:secret")
    installation.kvctl("auth enable")
    assert "permission denied" in installation.kvctl("get color", status=1)
    rejected = installation.kvctl("--user root:wrong get color", status=2)
    assert "authentication failed" in rejected
    assert installation.kvctl("--user root:secret put color blue") == "OK\n"


def check_restart_after_kill(installation):
    installation.kill_member()
    log = installation.member.output()
    installation.start_member()
    assert installation.kvctl("--user root:secret get color") == "color\nblue\n"
    installation.member.process.terminate()
    assert installation.member.process.wait() == 0
    log += installation.member.output()
    assert not re.search(r"Traceback|\wWarning", log), log


def check_unsuitable_token_key_is_rejected(installation):
    """PyJWT must reject this elliptic-curve key for an RSA signature."""
    option = f"--auth-token=jwt,sign-method=RS256,priv-key={KEY_FILE}"
    output = installation.run("kvd", "--config=conf.yml", option, status=1)
    assert "RS256" in output


def check_pytest_fixtures(installation):
    """This comes last, so that pytest's dependencies cannot hide a missing one."""
    installation.add_package("pytest", ROOT / "constraints.txt")
    (installation.directory / "test_application.py").write_text(APPLICATION_TESTS)
    assert "3 passed" in installation.run("pytest", "-q", "test_application.py")
