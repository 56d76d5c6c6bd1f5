"""Tests for setting up a member's TLS from its configuration."""

import stat
from datetime import timedelta

import attrs
import pytest
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import capturedLogs, formatEvent, globalLogPublisher

from kvd.config import Config
from kvd.errors import ConfigError
from kvd.net.hosts import HostEndpoint
from kvd.net.listeners.tls import TlsManager
from kvd.net.tls.certificate_names import certificate_hosts
from kvd.net.tls.certificates import CLIENT, SERVER, issue, make_ca
from kvd.net.tls.material import utc_now
from kvd.net.tls.settings import tls_settings
from tests.support.certificates import make_certificates


def make_port_tls(config, **others):
    return TlsManager(config, MemoryReactorClock(), **others)


@pytest.fixture
def config(tmp_path):
    return Config(data_dir=str(tmp_path / "data"))


def test_client_and_peer_ports_use_separate_tls_options(config):
    client, peer = tls_settings(
        attrs.evolve(
            config,
            cert_file="c",
            key_file="k",
            ca_file="old",
            client_crl_file="r",
            client_cert_allowed_hostname=("h",),
            peer_cert_file="pc",
            peer_key_file="pk",
            peer_trusted_ca_file="pa",
            peer_crl_file="pr",
            peer_cert_allowed_cn=("cn",),
            cipher_suites=("S",),
        )
    )
    assert (client.cert_file, client.key_file, client.crl_file) == ("c", "k", "r")
    assert (client.trusted_ca_file, client.client_cert_auth) == ("old", True)
    assert (client.allowed_hostname, client.option_name("crl-file")) == (
        ("h",),
        "client-crl-file",
    )
    assert (peer.cert_file, peer.key_file, peer.crl_file) == ("pc", "pk", "pr")
    assert (peer.trusted_ca_file, peer.client_cert_auth) == ("pa", False)
    assert peer.requires_client_certificates
    assert (peer.allowed_cn, peer.option_name("cert-file")) == (
        ("cn",),
        "peer-cert-file",
    )
    assert client.cipher_suites == peer.cipher_suites == ("S",)


def test_no_certificates_are_monitored_if_tls_is_not_configured(config):
    secured = make_port_tls(config)
    secured.start()
    assert secured.certificate_days_left() == ()
    secured.stop()


def test_auto_tls_certificate_is_generated_once(config, tmp_path):
    config = attrs.evolve(
        config,
        auto_tls=True,
        peer_auto_tls=True,
        advertise_client_urls=("https://kvd.example:2379",),
        listen_client_http_urls=("https://[fe80::5%25lo]:2382",),
    )
    first = make_port_tls(config)
    first.start()
    first.stop()
    directory = tmp_path / "data" / "fixtures" / "client"
    assert sorted(item.name for item in directory.iterdir()) == ["cert.pem", "key.pem"]
    for item in directory.iterdir():
        assert stat.S_IMODE(item.stat().st_mode) == 0o600
    assert certificate_hosts(first.client.material.chain[0]) == [
        "fe80::5",
        "kvd.example",
        "localhost",
    ]
    again = make_port_tls(config)
    again.start()
    again.stop()
    assert again.client.material.chain == first.client.material.chain
    assert [option for option, *_ in again.certificate_days_left()] == [
        "cert-file",
        "peer-cert-file",
    ]


def test_auto_tls_certificate_is_renewed_before_it_expires(config, tmp_path):
    config = attrs.evolve(config, auto_tls=True)
    clock, now = MemoryReactorClock(), [utc_now()]
    secured = TlsManager(config, clock, now=lambda: now[0])
    secured.start()
    first = secured.client.material.chain

    def advance_days(days):
        now[0] += timedelta(days=days)
        clock.advance(86_400 * days)

    advance_days(330)
    assert secured.client.material.chain == first
    advance_days(6)
    second = secured.client.material.chain
    assert second != first
    assert secured.certificate_days_left()[0][1] > 300
    secured.stop()
    # A certificate that expired while the member was down is renewed at startup.
    now[0] += timedelta(days=400)
    again = make_port_tls(config, now=lambda: now[0])
    again.start()
    again.stop()
    assert again.client.material.chain != second


def test_failed_auto_tls_renewal_is_logged_and_keeps_old_certificate(
    config, monkeypatch
):
    config = attrs.evolve(config, auto_tls=True)
    now = [utc_now()]
    secured = make_port_tls(config, now=lambda: now[0])
    secured.start()
    first = secured.client.material.chain
    lines = []
    globalLogPublisher.addObserver(lines.append)

    def full(disk, path, data):
        raise OSError(28, "No space left on device", path)

    monkeypatch.setattr("kvd.net.listeners.tls.replace_file", full)
    now[0] += timedelta(days=360)
    secured._reactor.advance(86_400)
    globalLogPublisher.removeObserver(lines.append)
    secured.stop()
    output = [item["line"] for item in lines if "line" in item]
    assert any(line.startswith("auto-tls: ") and "No space" in line for line in output)
    assert secured.client.material.chain == first


def test_interrupted_auto_tls_renewal_does_not_prevent_startup(config, tmp_path):
    config = attrs.evolve(config, auto_tls=True)
    now = [utc_now()]
    secured = make_port_tls(config, now=lambda: now[0])
    secured.start()
    first = secured.client.material.chain
    in_the_way = tmp_path / "data" / "fixtures" / "client" / "cert.pem.tmp"
    in_the_way.mkdir()
    now[0] += timedelta(days=360)
    secured._reactor.advance(86_400)
    secured.stop()
    again = make_port_tls(config, now=lambda: now[0])
    again.start()
    assert again.client.material.chain == first
    in_the_way.rmdir()
    again._reactor.advance(86_400)
    again.stop()
    assert again.client.material.chain != first


def test_auto_tls_does_not_replace_a_ca_signed_certificate(config, tmp_path):
    """An operator has put the certificate in the ``auto-tls`` directory."""
    now = utc_now()
    authority = make_ca("ca", now=now, days=30)
    theirs = issue(authority, "kvd", hosts=["localhost"], now=now, days=2)
    directory = tmp_path / "data" / "fixtures" / "client"
    directory.mkdir(parents=True)
    (directory / "cert.pem").write_bytes(theirs.certificate_pem)
    (directory / "key.pem").write_bytes(theirs.key_pem)
    secured = make_port_tls(attrs.evolve(config, auto_tls=True))
    secured.start()
    secured.stop()
    assert secured.client.material.chain == (theirs.certificate,)


def test_uncreatable_auto_tls_directory_is_a_config_error(config, tmp_path):
    (tmp_path / "data").write_text("a file")
    secured = make_port_tls(attrs.evolve(config, peer_auto_tls=True))
    with pytest.raises(ConfigError) as caught:
        secured.start()
    (line,) = caught.value.problems
    assert line.startswith("peer-auto-tls: ")


def test_low_file_descriptor_limit_lowers_the_cap_on_concurrent_tls_handshakes(config):
    secured = make_port_tls(
        attrs.evolve(
            config,
            listen_client_urls=("https://a:1", "http://a:2"),
            listen_peer_urls=("https://a:3",),
        )
    )
    secured.limit_handshakes(47)
    assert secured.client.pending_max == secured.peer.pending_max == 23
    secured.limit_handshakes(5000)
    secured.limit_handshakes(1)
    assert secured.client.pending_max == 1


def test_all_invalid_tls_files_are_reported_together(config):
    secured = make_port_tls(
        attrs.evolve(config, cert_file="/a", key_file="/b", peer_trusted_ca_file="/c")
    )
    with pytest.raises(ConfigError) as caught:
        secured.start()
    assert [line.partition(":")[0] for line in caught.value.problems] == [
        "cert-file",
        "key-file",
        "peer-trusted-ca-file",
    ]


def test_peer_endpoint_uses_tls_according_to_url_scheme(config):
    secured = make_port_tls(config)
    plain = secured.connect("http://127.0.0.1:2380")
    assert isinstance(plain, HostEndpoint)
    secure = secured.connect("https://127.0.0.1:2380")
    assert secure._host == "127.0.0.1"
    with pytest.raises(ValueError, match="expected an http URL"):
        secured.connect("ftp://127.0.0.1:1")


def test_srv_discovered_peers_are_verified_against_the_domain_unless_a_ca_is_set(
    config, tmp_path
):
    config = attrs.evolve(config, discovery_srv="example.com")
    assert make_port_tls(config).connect("https://10.0.0.1:2380")._host == "example.com"
    make_certificates([str(tmp_path / "tls")])
    known = attrs.evolve(config, peer_trusted_ca_file=str(tmp_path / "tls" / "ca.pem"))
    assert make_port_tls(known).connect("https://10.0.0.1:2380")._host == "10.0.0.1"


@pytest.mark.parametrize(
    ("port", "certificate", "warning"),
    [
        ("", {}, None),
        ("peer_", {}, None),
        ("", {"usage": SERVER}, None),
        ("", {"usage": CLIENT}, "own.pem: its extended key usage lacks serverAuth"),
        ("peer_", {"usage": SERVER}, "its extended key usage lacks clientAuth"),
        ("", {"hosts": ["other"]}, "own.pem is not valid for the advertised host kvd"),
        ("peer_", {"hosts": []}, "own.pem is not valid for the advertised host kvd"),
        ("", {"not_before": utc_now() + timedelta(days=1)}, "own.pem is not yet valid"),
    ],
)
def test_member_names_its_own_unusable_certificate_at_startup(
    config, tmp_path, port, certificate, warning
):
    authority = make_ca("CA", now=utc_now(), days=90)
    own = issue(
        authority, "own", now=utc_now(), days=90, **{"hosts": ["kvd"]} | certificate
    )
    files = {
        "cert_file": ("own.pem", own.certificate_pem),
        "key_file": ("own.key", own.key_pem),
        "trusted_ca_file": ("ca.pem", authority.certificate_pem),
    }
    advertised = "initial_advertise_peer_urls" if port else "advertise_client_urls"
    options = {advertised: ("https://kvd:1",)}
    for option, (name, data) in files.items():
        (tmp_path / name).write_bytes(data)
        options[port + option] = str(tmp_path / name)
    with capturedLogs() as events:
        make_port_tls(attrs.evolve(config, **options)).start()
    lines = [formatEvent(event) for event in events]
    assert [warning in line for line in lines] == ([True] if warning else []), lines


def test_auto_tls_creates_only_private_files_and_directories(config, tmp_path):
    """This includes the data directory, if the certificate is its first file."""
    assert not (tmp_path / "data").exists()
    secured = make_port_tls(attrs.evolve(config, auto_tls=True))
    secured.start()
    secured.stop()
    created = [tmp_path / "data", *(tmp_path / "data").rglob("*")]
    assert len(created) == 5
    assert [path for path in created if path.stat().st_mode & 0o077] == []
