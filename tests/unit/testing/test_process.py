"""Tests ``MemberProcess``, which runs a member in a subprocess."""

import json
import os
import socket
import subprocess
import sys
from urllib.error import HTTPError
from urllib.request import Request

import pytest

import kvd.testing.process
from kvd.testing import MemberProcess, ServerFailed
from kvd.testing.servers import Server
from tests.support.forked_member import ForkedMember
from tests.support.servers import call_v3
from tests.support.urls import open_url

LIMIT_SECONDS = 120


@pytest.fixture(scope="module", autouse=True)
def _forked():
    """Start members by forking, which is faster than running the real command."""

    def fork(server, file, environment):
        options = ["--config-file", str(file)]
        return ForkedMember(server.location.directory, options, environment)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Server, "_new_process", fork)
        yield


@pytest.fixture(scope="module")
def running():
    with MemberProcess({"snapshot-count": 1000}) as member:
        yield member


@pytest.fixture
def member(running):
    running.reset()
    return running


def call_v2(member, key, method="GET", body=None):
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    request = Request(f"{member.url}/v2/{key}", body, headers, method=method)
    with open_url(request, timeout=LIMIT_SECONDS) as response:
        return response.read()


def value(member, key):
    return json.loads(call_v2(member, f"keys/{key}"))["node"]["value"]


def keys(member):
    nodes = json.loads(call_v2(member, "keys/"))["node"].get("nodes", [])
    return [node["key"] for node in nodes]


def test_member_process_serves_on_loopback(member):
    call_v2(member, "keys/a", "PUT", b"value=1")

    assert value(member, "a") == "1"
    assert member.url == f"http://{member.host}:{member.port}"
    assert member.host == "127.0.0.1"
    members = json.loads(call_v2(member, "members"))["members"]
    assert members[0]["clientURLs"] == [member.url]


def test_member_process_keeps_its_data_and_port_across_restarts(member):
    call_v2(member, "keys/a", "PUT", b"value=1")
    url = member.url

    member.restart()
    assert value(member, "a") == "1"
    member.stop()
    assert not member.is_running
    member.start()
    member.start()

    assert member.url == url
    assert value(member, "a") == "1"


def test_reset_leaves_the_member_running_and_empty(member):
    call_v2(member, "keys/a", "PUT", b"value=1")
    call_v2(member, "keys/b%20%3F/c", "PUT", b"value=1")
    assert keys(member)
    member.kill()

    member.reset()

    assert keys(member) == []


def test_reset_deletes_v3_keys_and_leases(member):
    lease = call_v3(member, "lease/grant", TTL=600)["ID"]
    call_v3(member, "kv/put", key="YQ==", value="Yg==", lease=lease)
    call_v3(member, "kv/put", key="Yg==")

    member.reset()

    assert "count" not in call_v3(member, "kv/range", key="AA==", range_end="AA==")
    assert "leases" not in call_v3(member, "lease/leases")


def test_clear_deletes_hidden_v2_keys(member):
    call_v2(member, "keys/_hidden", "PUT", b"value=1")

    member.clear()

    with pytest.raises(HTTPError, match="404"):
        value(member, "_hidden")


def test_clear_deletes_a_key_whose_lease_is_shared(member):
    lease = call_v3(member, "lease/grant", TTL=600, shared=True)["ID"]
    call_v3(member, "kv/put", key="YQ==", lease=lease)

    member.clear()

    assert "count" not in call_v3(member, "kv/range", key="AA==", range_end="AA==")
    assert "leases" not in call_v3(member, "lease/leases")


@pytest.mark.exhaustive
def test_closed_member_returns_on_its_own_port_or_not_at_all(member):
    address = member.host, member.port
    member.close()

    with socket.create_server(address), pytest.raises(ServerFailed, match="in use"):
        member.reset()
    member.reset()

    assert (member.host, member.port) == address


def test_reset_replaces_a_member_whose_data_cannot_be_cleared(member):
    url = member.url
    user = b'{"user": "root", "password": "secret"}'
    call_v2(member, "auth/users/root", "PUT", user)
    call_v2(member, "auth/enable", "PUT")
    guest = b'{"role": "guest", "revoke": {"kv": {"read": ["/*"], "write": ["/*"]}}}'
    request = Request(f"{member.url}/v2/auth/roles/guest", guest, method="PUT")
    request.add_header("Authorization", "Basic cm9vdDpzZWNyZXQ=")
    with open_url(request, timeout=LIMIT_SECONDS):
        pass
    with pytest.raises(HTTPError, match="401"):
        keys(member)
    with pytest.raises(ServerFailed, match="cannot be listed: 401"):
        member.clear()

    member.reset()

    assert (member.url, keys(member)) == (url, [])


def test_close_removes_the_temporary_directory():
    with MemberProcess() as member:
        directory = member._server.location.directory
        assert directory.is_dir()

    assert not directory.exists()
    assert not member.is_running
    for attribute in ("url", "port"):
        with pytest.raises(ServerFailed, match="not started"):
            getattr(member, attribute)
    member.close()


def test_close_keeps_a_user_supplied_directory(tmp_path):
    with MemberProcess(directory=tmp_path) as member:
        call_v2(member, "keys/a", "PUT", b"value=1")

    assert (tmp_path / "data").is_dir()


def test_invalid_option_is_reported_in_the_start_error(tmp_path):
    member = MemberProcess({"snapshot-count": "many"}, directory=tmp_path)

    with pytest.raises(ServerFailed, match="snapshot-count"):
        member.start()
    assert not member.is_running


FORGOTTEN = """
from kvd.testing import MemberProcess
member = MemberProcess().start()
print(member._server.pid, member._server.location.directory)
"""


@pytest.mark.slow
def test_unclosed_member_is_cleaned_up_at_interpreter_exit():
    done = subprocess.run(
        [sys.executable, "-c", FORGOTTEN],
        capture_output=True,
        text=True,
        timeout=LIMIT_SECONDS,
        check=True,
    )
    pid, directory = done.stdout.split()

    assert not os.path.exists(directory)
    with pytest.raises(ProcessLookupError):
        os.kill(int(pid), 0)


NEEDED = """
import sys
import kvd.testing
from kvd.testing import MemberProcess
for name in ("twisted", "pytest", "hypothesis", "kvd.testing.memory"):
    assert name not in sys.modules, name
from kvd.testing import *
assert "kvd.testing.memory.cluster" in sys.modules
assert "pytest" not in sys.modules
assert "hypothesis" not in sys.modules
assert set(kvd.testing.__all__) <= set(dir(kvd.testing))
assert not hasattr(kvd.testing, "Nothing")
"""


@pytest.mark.slow
def test_testing_package_imports_its_dependencies_only_when_they_are_used():
    subprocess.run([sys.executable, "-c", NEEDED], timeout=LIMIT_SECONDS, check=True)


def test_start_retries_with_new_ports_when_one_is_in_use(monkeypatch, member):
    free_ports = kvd.testing.process.free_ports
    taken = [member.port, *free_ports(1)]
    given = [taken]
    monkeypatch.setattr(
        "kvd.testing.process.free_ports",
        lambda count: given.pop() if given else free_ports(count),
    )

    with MemberProcess() as other:
        assert not given
        assert other.port != member.port
        assert keys(other) == []
