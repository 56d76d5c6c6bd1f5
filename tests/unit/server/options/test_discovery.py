"""Parsing and validating the discovery options."""

import attrs
import pytest

from kvd.config import Config
from kvd.config.discovery_values import (
    DiscoveryUrl,
    Domain,
    NameServers,
    ProxyUrl,
    SrvSuffix,
)
from kvd.server.options.advertised_urls import replace_localhost_defaults
from tests.unit.server.options.load_helpers import load_config, problems

TOKEN = "http://d.example:2379/v2/keys/_etcd/registry/1"


@pytest.mark.parametrize(
    "text",
    ["", TOKEN, "https://discovery.example/3e86b59982e49066c5d813af1c2e2579cbf573de"],
)
def test_valid_discovery_url_is_kept_unchanged(text):
    assert DiscoveryUrl().parse(text) == text


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("ftp://d.example/1", "URL like http://host/v2/keys"),
        ("d.example/1", "URL like http://host/v2/keys"),
        ("http:///1", "URL like http://host/v2/keys"),
        ("http://d.example:x/1", "URL like http://host/v2/keys"),
        ("http://d.example:0/1", "URL like http://host/v2/keys"),
        ("http://[::1/1", "URL like http://host/v2/keys"),
        ("http://d.example/a b", "URL like http://host/v2/keys"),
        ("http://d.example/ä", "URL like http://host/v2/keys"),
        ("http://d.example/" + "a" * 2048, "URL like http://host/v2/keys"),
        ("http://d.example", "with a token"),
        ("http://d.example//", "with a token"),
        ("http://d.example/1?x", "no query or fragment"),
        ("http://d.example/1#x", "no query or fragment"),
        ("http://u:p@d.example/1", "without a user name or password"),
    ],
)
def test_invalid_discovery_url_is_rejected(text, why):
    with pytest.raises(ValueError, match=why):
        DiscoveryUrl().parse(text)


def test_discovery_proxy_scheme_is_optional():
    assert ProxyUrl().parse("") == ""
    assert ProxyUrl().parse("p.example:3128") == "http://p.example:3128"
    assert ProxyUrl().parse("http://p.example") == "http://p.example"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("https://p.example", "use an http"),
        ("http://p.example/x", "no path or query"),
        ("u:p@p.example:1", "without a user name or password"),
        ("p.example:99999", "URL like http://host:port"),
    ],
)
def test_invalid_discovery_proxy_is_rejected(text, why):
    with pytest.raises(ValueError, match=why):
        ProxyUrl().parse(text)


def test_srv_domain_must_be_a_valid_dns_name():
    assert Domain().parse("example.com.") == "example.com."
    for text in ("-a", "a..b", "a b", ".", "é", "a" * 64, ".".join(["a" * 60] * 4)):
        with pytest.raises(ValueError, match="expected a DNS domain"):
            Domain().parse(text)


def test_srv_suffix_must_be_a_single_label():
    assert SrvSuffix().parse("blue-2") == "blue-2"
    for text in ("-a", "a.b", "a" * 43):
        with pytest.raises(ValueError, match="letters, digits and hyphens"):
            SrvSuffix().parse(text)


def test_name_servers_are_parsed_as_address_and_port():
    assert NameServers().parse("10.0.0.2, 10.0.0.3:5353,") == (
        ("10.0.0.2", 53),
        ("10.0.0.3", 5353),
    )
    for text in ("ns.example", "10.0.0.2:0", "10.0.0.2:x", "10.0.0.2/x", "a@10.0.0.2"):
        with pytest.raises(ValueError, match="expected IPv4 addresses of name servers"):
            NameServers().parse(text)
    with pytest.raises(ValueError, match="expected at most 10 name servers"):
        NameServers().parse(",".join(["10.0.0.2"] * 11))


CONFLICT = (
    'multiple discovery or bootstrap flags are set. Choose one of "initial-cluster", '
    '"discovery" or "discovery-srv"'
)


@pytest.mark.parametrize("new", [True, False])
@pytest.mark.parametrize(
    "flags",
    [
        [("discovery", TOKEN), ("discovery-srv", "example.com")],
        [("discovery", TOKEN), ("initial-cluster", "default=http://localhost:2380")],
        [
            ("discovery-srv", "a.b"),
            ("initial-cluster", "default=http://localhost:2380"),
        ],
    ],
)
def test_multiple_bootstrap_methods_are_rejected(flags, new):
    (line,) = problems(flags=flags, new=new)
    assert CONFLICT in line


def test_initial_cluster_defaults_to_empty_when_discovery_is_configured():
    for flag in (("discovery", TOKEN), ("discovery-srv", "example.com")):
        result = load_config(flags=[flag, ("name", "x")])
        assert result.config.initial_cluster == ()
        assert result.warnings == ()


def test_empty_discovery_option_counts_as_unset():
    file = 'discovery: ""\ndiscovery-srv: ""\n'
    assert load_config(file).config == Config()
    assert load_config(f"{file}name: x").config.initial_cluster == (
        ("x", ("http://localhost:2380",)),
    )


def test_invalid_discovery_url_gives_a_single_error():
    file = (
        "discovery: nonsense\nname: x\n"
        "initial-advertise-peer-urls: http://10.0.0.1:2380\n"
    )
    (line,) = problems(file)
    assert line.startswith("discovery: expected a URL like http://host/v2/keys")


def test_joining_member_rejects_a_discovery_url():
    lines = problems(
        flags=[("discovery", TOKEN), ("initial-cluster-state", "existing")]
    )
    assert any("should not be set when joining existing" in line for line in lines)


def test_https_discovery_url_cannot_be_combined_with_discovery_proxy():
    flags = [("discovery", "https://d.example/1"), ("discovery-proxy", "p:1")]
    (line,) = problems(flags=flags)
    assert line.startswith("discovery-proxy: https through a proxy is not supported")
    assert load_config(flags=[("discovery", TOKEN), flags[1]]).config == attrs.evolve(
        Config(), discovery=TOKEN, discovery_proxy="http://p:1", initial_cluster=()
    )


def test_peer_urls_with_different_schemes_do_not_match():
    line, _ = problems(
        flags=[
            ("initial-cluster", "default=https://127.0.0.1:2380"),
            ("initial-advertise-peer-urls", "http://127.0.0.1:2380"),
        ]
    )
    assert "--initial-cluster has default=https://127.0.0.1:2380 but missing" in line


def test_advertising_the_default_route_address_does_not_disable_discovery():
    """The address advertised for 0.0.0.0 must not fill in ``initial-cluster``."""
    config, (line,) = replace_localhost_defaults(
        attrs.evolve(
            Config(),
            discovery=TOKEN,
            initial_cluster=(),
            listen_peer_urls=("http://0.0.0.0:2380",),
        ),
        {},
        lambda: "10.0.0.7",
    )
    assert config.initial_advertise_peer_urls == ("http://10.0.0.7:2380",)
    assert config.initial_cluster == ()
    assert "default route" in line


def test_v3_discovery_options_are_read_from_the_nested_sections_of_an_etcd_config():
    result = load_config(
        file="""
discovery-config:
  token: t
  client:
    endpoints: [a:1, b:2]
    secure: {cacert: ca.pem, insecure-transport: false}
    auth: {username: ann, password: secret}
"""
    )
    config = result.config
    assert not result.warnings
    assert config.discovery_service == "a:1,b:2 with token t"
    assert (config.discovery_cacert, config.discovery_password) == ("ca.pem", "secret")
    assert "'secret'" not in repr(config)


@pytest.mark.parametrize(
    "other",
    [
        ("initial-cluster", "default=http://localhost:2380"),
        ("initial-cluster-state", "existing"),
    ],
)
def test_v3_discovery_cannot_be_combined_with_other_bootstrap_options(other):
    flags = [("discovery-endpoints", "a:1"), ("discovery-token", "t"), other]
    assert problems(flags=flags)[0].startswith("discovery-endpoints: ")
