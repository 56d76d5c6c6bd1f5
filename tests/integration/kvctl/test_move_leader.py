"""``kvctl move-leader`` against real members of kvd and etcd."""

import subprocess

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import require
from tests.support.polling import until
from tests.support.servers import (
    HOST,
    Implementation,
    call_v3,
    cluster,
    free_ports,
    kill_all,
    missing_tools,
    start_all,
)
from tests.support.tls_members import CertificateDirectory, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl

DEAD = f"http://{HOST}:1"
HAPROXY = """\
listen members
    mode {mode}
    balance roundrobin
    timeout connect 1m
    timeout client 1m
    timeout server 1m
"""
both = pytest.mark.parametrize(
    "make", [Implementation.KVD, Implementation.ETCD], ids=["kvd", "etcd"]
)


@pytest.fixture
def start(tmp_path):
    """A function that starts three members, which are killed after the test."""
    made = []

    def start(make, **options):
        if make is Implementation.ETCD:
            require(not missing_tools("etcd"), "etcd")
        made.extend(cluster(make, tmp_path, 3, **{"enable-grpc-gateway": True}))
        for member in made:
            member.options |= options
        start_all(made)
        return made

    yield start
    kill_all(made)


def kvctl(endpoints, *words):
    return run_kvctl("--endpoints", endpoints, *LONG_TIMEOUTS, *words)


def name_of(member):
    return member.options["name"]


def leader_and_followers(members):
    def agreed():
        names = {member.leader_name() for member in members}
        return len(names) == 1 and names.pop()

    name = until(agreed)
    return sorted(members, key=lambda member: name_of(member) != name)


def expect_move(members, endpoints, target, *flags, given=""):
    result = kvctl(endpoints, *flags, "move-leader", given or name_of(target))
    assert (result.status, result.err) == (0, "")
    assert result.out == f"Member {name_of(target)} is the leader\n"
    assert leader_and_followers(members)[0] is target


def enable_v3_auth(url, *flags):
    for line in (
        "user add root:secret",
        "user grant-role root root",
        "user add anna:secret",
        "auth enable",
    ):
        assert kvctl(url, "--api", "3", *flags, *line.split()).status == 0, line


@both
def test_leader_moves_by_name_or_id_through_any_member(start, make):
    members = start(make)
    for through in range(3):
        ordered = leader_and_followers(members)
        expect_move(members, ordered[through].url, ordered[1])
    leader, target, other = leader_and_followers(members)
    expect_move(members, other.url, leader)
    member_id = int(call_v3(target, "maintenance/status")["header"]["member_id"])
    expect_move(members, f"{DEAD},{other.url}", target, given=f"{member_id:x}")


@both
def test_leader_moves_with_v3_authentication(start, make):
    members = start(make, **{"bcrypt-cost": 4})
    _, target, other = leader_and_followers(members)
    assert kvctl(other.url, "--api", "3", "role", "add", "root").status == 0
    enable_v3_auth(other.url)
    if make is Implementation.KVD:  # etcd 3.4 lets anyone move the leader.
        for flags in ((), ("--user", "anna:secret")):
            result = kvctl(other.url, *flags, "move-leader", name_of(target))
            assert result.status != 0
            assert "cannot reach" not in result.err
    expect_move(members, other.url, target, "--user", "root:secret")


def test_leader_moves_with_authentication_of_v2_or_of_both_apis(tmp_path):
    files = CertificateDirectory(tmp_path / "certificates")
    members = tls_cluster(tmp_path, files, 3)
    root = ("--user", "root:secret")
    try:
        start_all(members)
        former, target, other = leader_and_followers(members)
        url = other.options["advertise-client-urls"]

        def tls(name):
            stem = files.file(f"client-{name}")
            key = ("--cert", f"{stem}.pem", "--key", f"{stem}.key")
            return ("--cacert", files.file("ca.pem"), *key)

        for line in ("user add root:secret", "auth enable"):
            assert kvctl(other.url, "--api", "2", *line.split()).status == 0
        expect_move(members, url, target, *tls("bert"), *root)
        enable_v3_auth(other.url, *root)
        expect_move(members, url, former, *tls("bert"), *root)
    finally:
        kill_all(members)


@pytest.mark.parametrize("mode", ["http", "tcp"])
def test_leader_moves_through_a_balancer_that_hides_the_members(start, tmp_path, mode):
    require(not missing_tools("haproxy"), "haproxy")
    members = start(Implementation.KVD, **{"advertise-client-urls": DEAD})
    address = f"{HOST}:{free_ports(1)[0]}"
    lines = [f"server s{member.port} {HOST}:{member.port}" for member in members]
    file = tmp_path / "haproxy.cfg"
    file.write_text(
        "\n".join([HAPROXY.format(mode=mode), f"bind {address}", *lines, ""])
    )
    with subprocess.Popen(["haproxy", "-q", "-f", file]) as haproxy:
        try:
            until(lambda: kvctl(address, "member", "list").status == 0)
            for target in members:
                expect_move(members, address, target)
        finally:
            haproxy.kill()


def test_errors_say_why_the_leader_did_not_move(start):
    members = start(Implementation.KVD, **{"advertise-client-urls": DEAD})
    leader, target, other = leader_and_followers(members)

    def error(member, name):
        result = kvctl(member.url, "move-leader", name)
        assert (result.status, result.out) == (1, "")
        return result.err

    assert "no member has the ID or name m9" in error(leader, "m9")
    assert "add its client URL to --endpoints" in error(other, name_of(target))
    added = call_v3(leader, "cluster/member/add", peerURLs=[DEAD], isLearner=True)
    assert "is a learner" in error(leader, f"{int(added['member']['ID']):x}")
    target.kill()
    assert "did not take over" in error(leader, name_of(target))
    assert leader.leader_name() == name_of(leader)
