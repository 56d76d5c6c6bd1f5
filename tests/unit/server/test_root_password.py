"""Tests ``root-password-file`` on in-memory clusters."""

import pytest
from twisted.internet.defer import Deferred

from kvd.config import Config
from kvd.errors import ConfigError
from kvd.frontend.passwords.hashing import hash_password, password_matches
from kvd.server.root_password import read_root_password
from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.protobuf import messages as pb
from kvd.testing.memory.simulation import MemorySimulation
from tests.support.saved_text import saved_forms


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "password"
    path.write_text("secret\n")
    return path


@pytest.fixture
def simulation():
    return MemorySimulation(3, seed=1, iterations_max=100_000)


def restart(hosts, file=""):
    for host in hosts:
        host.kill(loses_power=True)
        host.options["root_password_file"] = str(file)
        host.start()


def wait_until_serving(simulation):
    def all_serve():
        for host in simulation.hosts:
            if host.is_serving and host.options["root_password_file"]:
                assert host.parts.v3.accounts.enabled
        return all(host.is_serving for host in simulation.hosts)

    simulation.run_until("all members to serve", all_serve, 60)


def commit(simulation, **request):
    body = encode_internal_request(pb.Request(**request))
    done = simulation.leader().parts.node.propose("v3", body)
    simulation.run_until("the entry", lambda: done.called, 60)


def change_password(simulation):
    hashed = hash_password(b"changed", 4)
    commit(simulation, user_change_password={"name": "root", "hashedPassword": hashed})


def assert_password_is(simulation, password):
    simulation.advance_time(3)
    accounts = [host.parts.v3.accounts for host in simulation.hosts]
    assert all(item.enabled for item in accounts)
    (hashed,) = {item.users["root"].password_hash for item in accounts}
    assert password_matches(password, hashed.encode())


@pytest.mark.parametrize("saved", saved_forms("a b\tä"))
def test_password_is_the_text_that_an_editor_shows(file, saved):
    file.write_bytes(saved)
    assert read_root_password(str(file)) == "a b\tä".encode()


@pytest.mark.parametrize(
    ("content", "why"),
    [
        ("# for root\nhunter2\n", "several lines"),
        ("hunter2\r\n\r\nhunter3", "several lines"),
        ("hunter2\x1a", "control character U.001A"),
    ],
)
def test_password_that_nobody_could_type_is_rejected_and_not_shown(file, content, why):
    file.write_bytes(content.encode())
    with pytest.raises(ConfigError, match=why) as caught:
        read_root_password(str(file))
    assert "hunter" not in str(caught.value)


@pytest.mark.parametrize(
    ("content", "problem"),
    [(b"", "empty"), (b"\n", "empty"), (b"\xff", "UTF-8"), (None, "No such file")],
)
def test_unusable_file_is_a_configuration_error(tmp_path, content, problem):
    path = tmp_path / "file"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(ConfigError, match=f"root-password-file: .*/file: .*{problem}"):
        read_root_password(str(path))


def test_password_file_is_read_before_privileges_are_dropped():
    assert "/password" in Config(root_password_file="/password").key_files


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("changes", range(4))
def test_power_cut_after_any_step_never_leaves_the_cluster_open(file, size, changes):
    simulation = MemorySimulation(size, seed=changes, iterations_max=100_000)
    restart(simulation.hosts, file)
    first = simulation.hosts[0]
    simulation.run_until(
        "the step",
        lambda: simulation.leader() and first.parts.v3.accounts.revision > changes,
        60,
    )
    assert not any(host.is_serving for host in simulation.hosts)
    restart(simulation.hosts, file)
    wait_until_serving(simulation)
    assert_password_is(simulation, b"secret")


@pytest.mark.parametrize(
    "entry",
    [
        {"user_add": {"name": "root", "hashedPassword": "unknown"}},
        {"user_add": {"name": "root"}},
        {"alarm": {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 1}},
    ],
)
def test_first_restarted_member_protects_an_open_cluster(simulation, file, entry):
    restart(simulation.hosts)
    wait_until_serving(simulation)
    commit(simulation, **entry)
    restart(simulation.hosts[:1], file)
    wait_until_serving(simulation)
    assert_password_is(simulation, b"secret")


def test_changed_password_survives_a_restart(simulation, file):
    restart(simulation.hosts, file)
    wait_until_serving(simulation)
    change_password(simulation)
    restart(simulation.hosts, file)
    wait_until_serving(simulation)
    assert_password_is(simulation, b"changed")


@pytest.mark.slow
def test_slow_member_does_not_overwrite_a_changed_password(simulation, file):
    restart(simulation.hosts)
    wait_until_serving(simulation)
    slow, fast, _ = simulation.hosts
    restart([slow], file)
    simulation.run_until("the components", lambda: slow.parts, 60)
    hashing, hashes = Deferred(), []
    slow.parts.password_threads.run = lambda call: hashes.append(call()) or hashing
    simulation.run_until("the hashing", lambda: hashes, 60)
    restart([fast], file)
    simulation.run_until("authentication", lambda: fast.is_serving, 60)
    change_password(simulation)
    hashing.callback(hashes[0])
    wait_until_serving(simulation)
    assert_password_is(simulation, b"changed")


def test_authentication_that_another_member_disabled_is_enabled_again(simulation, file):
    restart(simulation.hosts, file)
    wait_until_serving(simulation)
    commit(simulation, auth_disable={})
    assert not simulation.leader().parts.v3.accounts.enabled
    assert_password_is(simulation, b"secret")
