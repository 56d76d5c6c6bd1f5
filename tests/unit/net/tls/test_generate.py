"""Tests for the certificates that ``kvctl certificates`` generates."""

import os
import random
import shutil
import stat
import subprocess
from datetime import timedelta

import pytest
from cryptography import x509
from twisted.internet.task import Clock

from kvd.net.tls.certificate_names import certificate_hosts
from kvd.net.tls.certificates import make_ca
from kvd.net.tls.generate import generate
from kvd.net.tls.port import TlsPort
from kvd.net.tls.settings import TlsSettings
from tests.support.certificates import make_certificates
from tests.support.sizes import random_runs
from tests.unit.cli.kvctl.conftest import run_kvctl
from tests.unit.net.tls.helpers import NOW, TlsSession


def port(directory, name, what="client", **others):
    def read(path):
        with open(path, "rb") as file:
            return file.read()

    return TlsPort(
        TlsSettings(
            cert_file=f"{directory}/{name}.pem",
            key_file=f"{directory}/{name}.key",
            trusted_ca_file=f"{directory}/ca.pem",
            **others,
        ),
        what=what,
        read_file=read,
        clock=Clock(),
        handshake_seconds=5,
        pending_max=5,
    )


def test_generated_certificates_complete_mutual_tls_handshakes(tmp_path):
    directory = str(tmp_path / "tls")
    make_certificates([directory, "--client", "anna", "--host", "member.example"])
    for dialing in ("client-anna", "peer"):
        for accepting, host in (("server", "localhost"), ("peer", "member.example")):
            meeting = TlsSession(
                port(directory, accepting), port(directory, dialing), host=host
            )
            assert meeting.output == [b"echo hello"], (dialing, accepting)
    for name in os.listdir(directory):
        mode = os.stat(os.path.join(directory, name)).st_mode
        assert stat.S_IMODE(mode) == 0o600


@pytest.mark.parametrize(
    ("dialing", "rule", "is_accepted"),
    [
        ("peer", {}, True),
        ("client-anna", {}, False),
        ("client-anna", {"allowed_cn": ("kvd peer", "anna")}, True),
    ],
)
def test_peer_port_accepts_a_generated_client_certificate_only_by_name(
    tmp_path, dialing, rule, is_accepted
):
    make_certificates([str(tmp_path), "--client", "anna"])
    accepting = port(tmp_path, "peer", what="peer", **rule)
    meeting = TlsSession(accepting, port(tmp_path, dialing)).end()
    assert bool(meeting.output) == is_accepted


def test_renewing_and_revoking_certificates_leaves_unrelated_files_unchanged(
    tmp_path,
):
    directory = str(tmp_path)
    make_certificates([directory, "--client", "anna", "--client", "bert"])
    before = {name: (tmp_path / name).read_bytes() for name in os.listdir(directory)}
    make_certificates([directory, "--revoke", "anna", "--renew"])
    after = {name: (tmp_path / name).read_bytes() for name in os.listdir(directory)}
    changed = {name for name in before if before[name] != after[name]}
    assert changed == {"crl.pem", "server.pem", "server.key", "peer.pem", "peer.key"}
    accepting = port(directory, "server", crl_file=f"{directory}/crl.pem")
    assert TlsSession(accepting, port(directory, "client-bert")).output
    assert not TlsSession(accepting, port(directory, "client-anna")).end().output


def certificate(directory, name):
    return x509.load_pem_x509_certificate((directory / f"{name}.pem").read_bytes())


def revoked_serials(directory):
    found = x509.load_pem_x509_crl((directory / "crl.pem").read_bytes())
    return {item.serial_number for item in found}


STEPS = (
    ("--client", "carl"),
    ("--revoke", "anna"),
    ("--revoke", "bert"),
    ("--renew",),
    ("--client", "dora"),
    ("--host", "kvd4"),
)


@pytest.mark.parametrize("seed", range(random_runs(12)))
def test_revoked_client_stays_revoked_after_later_runs(tmp_path, seed):
    """Add clients, revoke, renew and add a host, in random order."""
    make_certificates(
        [str(tmp_path), "--client", "anna", "--client", "bert", "--host", "kvd1"]
    )
    expected = {
        certificate(tmp_path, f"client-{name}").serial_number
        for name in ("anna", "bert")
    }
    steps = list(STEPS)
    random.Random(seed).shuffle(steps)
    for step in steps:
        make_certificates([str(tmp_path), *step])
    assert revoked_serials(tmp_path) == expected, steps
    names = {item.name for item in tmp_path.glob("client-*.pem")}
    assert names == {f"client-{name}.pem" for name in ("anna", "bert", "carl", "dora")}
    for name in ("server", "peer"):
        hosts = certificate_hosts(certificate(tmp_path, name))
        assert hosts == ["localhost", "127.0.0.1", "::1", "kvd1", "kvd4"], steps


def test_revoked_client_gets_a_new_certificate_when_requested_again(tmp_path):
    make_certificates([str(tmp_path), "--client", "anna"])
    old = certificate(tmp_path, "client-anna").serial_number
    make_certificates([str(tmp_path), "--revoke", "anna"])
    make_certificates([str(tmp_path), "--client", "anna"])
    assert revoked_serials(tmp_path) == {old}
    assert certificate(tmp_path, "client-anna").serial_number != old


def test_renew_reissues_the_server_certificate_and_only_the_named_clients(tmp_path):
    make_certificates([str(tmp_path), "--client", "anna", "--client", "bert"])
    before = {name: certificate(tmp_path, name) for name in ("client-anna", "server")}
    bert = certificate(tmp_path, "client-bert")
    make_certificates([str(tmp_path), "--renew", "--client", "anna"])
    for name, old in before.items():
        assert certificate(tmp_path, name) != old
    assert certificate(tmp_path, "client-bert") == bert
    assert revoked_serials(tmp_path) == set()


@pytest.mark.parametrize(
    "mistake",
    [
        ["--days", "9999999999"],
        ["--days", "0"],
        ["--host", "ä"],
        ["--host", "kvd1:2379"],
        ["--host", "kvd1,kvd2"],
    ],
)
def test_invalid_argument_leaves_all_certificates_unchanged(tmp_path, mistake):
    make_certificates([str(tmp_path), "--client", "anna"])
    before = {item.name: item.read_bytes() for item in tmp_path.iterdir()}
    with pytest.raises(AssertionError):
        make_certificates([str(tmp_path), "--renew", "--client", "anna", *mistake])
    assert {item.name: item.read_bytes() for item in tmp_path.iterdir()} == before


def test_revocation_is_written_before_the_certificate_is_replaced(tmp_path):
    make_certificates([str(tmp_path), "--client", "anna"])
    old = certificate(tmp_path, "client-anna").serial_number
    (tmp_path / "client-anna.key.tmp").mkdir()  # makes writing the new key fail
    with pytest.raises(AssertionError):
        make_certificates([str(tmp_path), "--revoke", "anna", "--client", "anna"])
    assert revoked_serials(tmp_path) == {old}


@pytest.mark.skipif(shutil.which("git") is None, reason="there is no git to take them")
def test_generated_files_are_ignored_by_git(tmp_path):
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    make_certificates([str(tmp_path / "any-name"), "--client", "anna"])
    subprocess.run(["git", "add", "-A"], cwd=tmp_path, check=True)
    listed = subprocess.run(
        ["git", "ls-files"], cwd=tmp_path, check=True, capture_output=True
    )
    assert listed.stdout == b""


def test_private_key_does_not_inherit_the_mode_of_a_leftover_temporary_file(tmp_path):
    (tmp_path / "ca.key.tmp").touch()
    (tmp_path / "ca.key.tmp").chmod(0o666)
    make_certificates([str(tmp_path)])
    assert (tmp_path / "ca.key").stat().st_mode & 0o777 == 0o600


def test_new_certificate_directory_is_private(tmp_path):
    make_certificates([str(tmp_path / "new")])
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o700


def generate_days_ago(directory, days):
    then = NOW - timedelta(days=days)
    generate(str(directory), hosts=["kvd1", "fd::1"], clients=["anna"], now=then)


def test_renewal_in_the_wrong_directory_fails_and_creates_nothing(tmp_path):
    result = run_kvctl("certificates", str(tmp_path / "wrong"), "--renew")
    assert (result.status, os.listdir(tmp_path)) == (1, [])
    assert "found no member certificates to renew" in result.err


@pytest.mark.parametrize("flag", ["--renew", "--client=bert"])
@pytest.mark.parametrize(
    ("age_days", "status", "message"),
    [
        (355, 0, ""),
        (3500, 0, "kvctl: warning: the CA expires on"),
        (3651, 1, "Error: certificates: the CA expired on"),
        (-2, 0, "kvctl: warning: ca.pem is not valid until"),
    ],
)
def test_validity_of_the_ca_is_checked(tmp_path, flag, age_days, status, message):
    generate_days_ago(tmp_path, age_days)
    result = run_kvctl("certificates", str(tmp_path), flag)
    assert (result.status, bool(result.err)) == (status, bool(message))
    assert result.err.startswith(message)


def test_ca_with_another_key_is_rejected(tmp_path):
    generate_days_ago(tmp_path, 0)
    shutil.copy(tmp_path / "peer.key", tmp_path / "ca.key")
    result = run_kvctl("certificates", str(tmp_path), "--renew")
    assert result.status == 1
    assert "does not belong to ca.pem" in result.err


@pytest.mark.parametrize("flag", ["--client=anna", "--browser=anna"])
@pytest.mark.parametrize("fault", ["expired", "wrong key", "missing server"])
def test_certificates_that_cannot_work_are_reissued(tmp_path, flag, fault):
    generate_days_ago(tmp_path, 366 if fault == "expired" else 0)
    if fault == "wrong key":
        shutil.copy(tmp_path / "peer.key", tmp_path / "client-anna.key")
    elif fault == "missing server":
        (tmp_path / "server.pem").unlink()
    make_certificates([str(tmp_path), flag])
    ports = port(tmp_path, "server"), port(tmp_path, "client-anna")
    assert TlsSession(*ports, host="kvd1").output


def test_kept_certificate_of_another_ca_causes_a_warning(tmp_path):
    generate_days_ago(tmp_path, 0)
    other = make_ca("another CA", now=NOW, days=3650)
    (tmp_path / "ca.pem").write_bytes(other.certificate_pem)
    (tmp_path / "ca.key").write_bytes(other.key_pem)
    result = run_kvctl("certificates", str(tmp_path), "--client=anna")
    assert "client-anna.pem is from another CA" in result.err


def test_renewal_of_a_misspelled_client_causes_a_warning(tmp_path):
    generate_days_ago(tmp_path, 0)
    result = run_kvctl("certificates", str(tmp_path), "--renew", "--client=ana")
    assert "ana is a new client" in result.err


def test_empty_host_is_ignored(tmp_path):
    assert run_kvctl("certificates", str(tmp_path), "--host", "").status == 0


@pytest.mark.parametrize("client", ["team/app", "../app", "", "a" * 65])
def test_unusable_client_name_is_rejected_before_anything_is_written(tmp_path, client):
    with pytest.raises(ValueError, match="1 to 64 bytes without a slash"):
        generate(str(tmp_path / "new"), clients=["anna", client], now=NOW)
    assert not (tmp_path / "new").exists()


def days_left(directory, name):
    data = (directory / f"{name}.pem").read_bytes()
    if name == "crl":
        end = x509.load_pem_x509_crl(data).next_update_utc
    else:
        end = x509.load_pem_x509_certificate(data).not_valid_after_utc
    return round((end - NOW) / timedelta(days=1))


@pytest.mark.parametrize(
    ("options", "member_days"),
    [
        ({"clients": ["temp"], "renew": True}, 100),
        ({"clients": ["temp"]}, 100),
        ({"clients": ["temp"], "hosts": ["new.example"]}, 100),
        ({"revoked": ["anna"]}, 100),
        ({"renew": True}, 7),
    ],
)
def test_days_of_a_client_never_shorten_the_files_of_the_members(
    tmp_path, options, member_days
):
    generate(str(tmp_path), clients=["anna"], days=100, now=NOW)
    generate(str(tmp_path), days=7, now=NOW, **options)
    found = {days_left(tmp_path, name) for name in ("server", "peer", "crl")}
    assert found == {member_days}
    if "clients" in options:
        assert days_left(tmp_path, "client-temp") == 7
