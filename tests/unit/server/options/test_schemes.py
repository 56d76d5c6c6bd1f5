"""Validating the TLS options against http and https URLs."""

import pytest

from kvd.config import Config
from kvd.errors import ConfigError
from kvd.net.tls.settings import tls_settings
from kvd.server.options.load import load
from kvd.server.options.schemes import unauthenticated_peer_urls
from tests.support.fake_machine import FakeMachine


def load_flags(*flags):
    return load(flags=flags, environ={}, machine=FakeMachine())


def config_errors(*flags):
    with pytest.raises(ConfigError) as caught:
        load_flags(*flags)
    return [line for line in caught.value.problems if not line.startswith("warning")]


CLIENT = (
    ("listen-client-urls", "https://127.0.0.1:2379"),
    ("advertise-client-urls", "https://127.0.0.1:2379"),
)
PEER = (
    ("listen-peer-urls", "https://127.0.0.1:2380"),
    ("initial-advertise-peer-urls", "https://127.0.0.1:2380"),
    ("initial-cluster", "default=https://127.0.0.1:2380"),
)
PAIR = (("cert-file", "c.pem"), ("key-file", "k.pem"))


def test_https_needs_a_certificate():
    (line,) = config_errors(*CLIENT)
    assert line.startswith(
        "cert-file: TLS key/cert (--cert-file, --key-file) must be provided for client "
        "url https://127.0.0.1:2379 with HTTPS scheme"
    )
    (line,) = config_errors(*PEER)
    assert line.startswith(
        "peer-cert-file: TLS key/cert (--peer-cert-file, --peer-key-file) must be "
        "provided for peer url https://127.0.0.1:2380 with HTTPS scheme"
    )
    assert load_flags(*CLIENT, *PAIR).warnings == ()
    assert load_flags(*CLIENT, ("auto-tls", "true")).config.auto_tls
    assert load_flags(*PEER, ("peer-auto-tls", "true")).config.peer_auto_tls


@pytest.mark.parametrize(
    ("given", "missing"), [("cert-file", "key-file"), ("key-file", "cert-file")]
)
def test_certificate_and_key_must_be_set_together(given, missing):
    (line,) = config_errors((given, "x.pem"))
    assert line.startswith(f"{missing}: must be set together with {given}")


def test_client_cert_auth_requires_a_trusted_ca():
    (line,) = config_errors(*CLIENT, *PAIR, ("client-cert-auth", "true"))
    assert line.startswith("trusted-ca-file: must be set when client-cert-auth")
    for option in ("trusted-ca-file", "ca-file"):
        assert load_flags(
            *CLIENT, *PAIR, ("client-cert-auth", "true"), (option, "a.pem")
        )


CA = ("trusted-ca-file", "a.pem")
PEER_CA = ("peer-trusted-ca-file", "a.pem")
PEER_AUTH = (PEER_CA, ("peer-client-cert-auth", "true"))
EXPOSED = ("listen-peer-urls", "http://10.0.0.1:2380")


@pytest.mark.parametrize(
    ("port", "flags"),
    [
        ("client", (*PAIR, CA, ("client-cert-auth", "true"))),
        ("client", (CA,)),
        ("client", (("ca-file", "a.pem"),)),
        ("client", (("client-cert-allowed-cn", "ann"),)),
        ("peer", (*PEER_AUTH, EXPOSED)),
        ("peer", (PEER_CA, ("peer-cert-allowed-hostname", "a"), EXPOSED)),
    ],
)
def test_port_that_must_check_certificates_needs_an_https_url(port, flags):
    (line,) = config_errors(*flags)
    assert line.startswith(f"listen-{port}-urls: certificates are required, but no URL")


@pytest.mark.parametrize(
    "flags",
    [
        PAIR,
        PEER_AUTH,
        (PEER_CA, EXPOSED),
        (*PAIR, CA, ("listen-metrics-urls", "https://127.0.0.1:2381")),
        (CA, ("listen-client-urls", "unix:///run/kvd.sock"), CLIENT[1]),
        (CA, *PEER_AUTH, EXPOSED, ("proxy", "on")),
    ],
    ids=[
        "no check is requested",
        "peers on loopback",
        "CA for dialing peers",
        "CA for the metrics port",
        "Unix socket",
        "proxy",
    ],
)
def test_tls_options_without_an_https_url_pass_if_they_leave_nothing_open(flags):
    config = load_flags(*flags).config
    assert not any(url.startswith("https:") for url in config.client_urls)


def test_http_url_beside_an_https_one_causes_only_a_warning():
    urls = ("listen-client-urls", "http://localhost:2379,https://10.0.0.1:2379")
    given = (*PAIR, ("client-cert-auth", "true"), CA, urls, CLIENT[1])
    files, requesting = load_flags(*given).warnings
    assert files == (
        "the scheme of client url http://localhost:2379 is HTTP while key/cert files "
        "are set; this URL does not use TLS"
    )
    assert requesting == (
        "the scheme of client url http://localhost:2379 is HTTP while "
        "client-cert-auth is enabled; this URL does not check client certificates"
    )


@pytest.mark.parametrize(("port", "prefix"), [("client", ""), ("peer", "peer-")])
def test_invalid_listen_url_causes_no_warning_about_the_default_url(port, prefix):
    with pytest.raises(ConfigError) as caught:
        load_flags(
            (f"listen-{port}-urls", "https://kvd1:1"),
            ("advertise-client-urls", "https://kvd1:2379"),
            (f"{prefix}cert-file", "cert.pem"),
            (f"{prefix}key-file", "key.pem"),
            (f"{prefix}client-cert-auth", "true"),
            (f"{prefix}trusted-ca-file", "ca.pem"),
        )
    (line,) = caught.value.problems
    assert line.startswith(f"listen-{port}-urls: expected IP in URL for binding")


def test_revocation_list_is_rejected_unless_clients_need_a_certificate():
    flags = (*CLIENT, ("auto-tls", "true"), ("client-crl-file", "crl.pem"))
    (line,) = config_errors(*flags)
    assert line.startswith("trusted-ca-file: must be set together with client-crl-file")
    assert load_flags(*flags, ("trusted-ca-file", "ca.pem")).config.client_crl_file


def test_tls_sections_of_a_config_file_are_read():
    file = b"""
client-transport-security:
  cert-file: c.pem
  key-file: k.pem
  client-cert-auth: true
  trusted-ca-file: a.pem
  client-crl-file: r.pem
peer-transport-security:
  cert-file: pc.pem
  key-file: pk.pem
  trusted-ca-file: pa.pem
  crl-file: pr.pem
  allowed-cn: kvd peer
"""
    config = load(
        flags=[("config", "kvd.yml"), *CLIENT],
        environ={},
        machine=FakeMachine(files={"kvd.yml": file}),
    ).config
    assert (config.cert_file, config.key_file) == ("c.pem", "k.pem")
    assert config.client_cert_auth
    assert (config.trusted_ca_file, config.client_crl_file) == ("a.pem", "r.pem")
    assert (config.peer_cert_file, config.peer_key_file) == ("pc.pem", "pk.pem")
    assert (config.peer_trusted_ca_file, config.peer_crl_file) == ("pa.pem", "pr.pem")
    assert config.peer_cert_allowed_cn == ("kvd peer",)


@pytest.mark.parametrize(
    ("suite", "why"),
    [
        ("TLS_RSA_WITH_RC4_128_SHA", "is insecure and not supported"),
        ("TLS_NONSENSE", 'unexpected TLS cipher suite "TLS_NONSENSE"'),
    ],
)
def test_weak_or_unknown_cipher_suites_are_rejected(suite, why):
    (line,) = config_errors(("cipher-suites", suite))
    assert line.startswith("cipher-suites: ")
    assert why in line


@pytest.mark.parametrize(
    "strong", ["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "TLS_AES_256_GCM_SHA384"]
)
def test_weak_cipher_suite_is_skipped_with_a_warning_if_another_remains(strong):
    weak = "TLS_RSA_WITH_AES_256_GCM_SHA384"
    loaded = load_flags(("cipher-suites", f"{weak},{strong}"))
    assert {port.cipher_suites for port in tls_settings(loaded.config)} == {(strong,)}
    (warning,) = loaded.warnings
    assert warning.endswith(f"skipping these insecure suites: {weak}")
    assert not load_flags(("cipher-suites", strong)).warnings


@pytest.mark.parametrize(
    ("urls", "tls", "found"),
    [
        (("http://127.0.0.1:2380", "http://localhost:1", "http://[::1]:2380"), {}, ()),
        (("http://0.0.0.0:2380", "http://127.0.0.1:1"), {}, ("http://0.0.0.0:2380",)),
        (("https://10.0.0.1:2380",), {}, ("https://10.0.0.1:2380",)),
        (("https://10.0.0.1:2380",), {"peer_trusted_ca_file": "ca.pem"}, ()),
        (("https://10.0.0.1:2380",), {"peer_client_cert_auth": True}, ()),
        (
            ("http://10.0.0.1:2380",),
            {"peer_trusted_ca_file": "ca.pem"},
            ("http://10.0.0.1:2380",),
        ),
    ],
)
def test_unauthenticated_public_peer_urls_are_detected(urls, tls, found):
    assert unauthenticated_peer_urls(Config(listen_peer_urls=urls, **tls)) == found
