"""Valid and invalid input for each type of option value."""

import pytest
from hypothesis import given, strategies

from kvd.config import Config, TokenSigning
from kvd.config.options import BY_NAME
from kvd.config.values import (
    AuthToken,
    Boolean,
    Choice,
    InitialCluster,
    Integer,
    MemberName,
    StringList,
    Text,
    UnusableValueError,
    Urls,
)


@pytest.mark.parametrize(
    "text",
    ["1_000", "１２", " 5", "5 ", "+5", "0x10", "1e3", "", "9" * 6000, "-1", "11"],
)
def test_integer_must_be_decimal_and_within_bounds(text):
    with pytest.raises(ValueError, match="expected a whole number from 0 to 10 ms"):
        Integer(0, 10, "ms").parse(text)


def test_integer_option_can_replace_a_value_of_zero_with_its_default():
    assert Integer(0, 10, zero=7).parse("0") == 7
    assert Integer(0, 10).parse("0") == 0
    assert BY_NAME["snapshot-count"].kind.parse("0") == Config().snapshot_count


@given(strategies.integers(min_value=-(10**17), max_value=10**17))
def test_integer_round_trips_through_its_text_form(value):
    kind = Integer(-(10**17), 10**17)
    assert kind.parse(kind.format(value)) == value


@pytest.mark.parametrize(
    ("text", "value"),
    [("1", True), ("t", True), ("TRUE", True), ("0", False), ("off", False)],
)
def test_boolean_accepts_go_and_yaml_spellings(text, value):
    assert Boolean().parse(text) is value
    assert Boolean().parse(Boolean().format(value)) is value


def test_invalid_boolean_is_rejected():
    with pytest.raises(ValueError, match="expected true or false"):
        Boolean().parse("maybe")


def test_error_for_an_invalid_enum_option_lists_the_valid_values():
    assert Choice(("new", "existing")).parse("new") == "new"
    with pytest.raises(ValueError, match="expected one of new, existing"):
        Choice(("new", "existing")).parse("old")
    assert Choice(("new", "existing")).metavar == "new|existing"


def test_text_option_rejects_control_characters():
    with pytest.raises(ValueError, match="control characters"):
        Text().parse("a\nb")
    with pytest.raises(ValueError, match="non-empty"):
        Text(empty=False).parse("")
    assert Text().parse("") == ""


@pytest.mark.parametrize("name", ["", "a=b", "a,b", "a\x00"])
def test_member_name_must_not_contain_the_separators_used_in_initial_cluster(name):
    with pytest.raises(ValueError, match="expected a non-empty name"):
        MemberName().parse(name)


def test_string_list_skips_empty_items():
    assert StringList().parse("a, b,,") == ("a", "b")
    assert StringList().format(("a", "b")) == "a,b"
    with pytest.raises(ValueError, match="control characters"):
        StringList().parse("a\tb")


def test_urls_are_kept_as_given():
    urls = Urls(bind=True).parse(
        "http://127.0.0.1:1, http://[::1]:2,http://localhost:0"
    )
    assert urls == ("http://127.0.0.1:1", "http://[::1]:2", "http://localhost:0")
    assert Urls().format(urls) == ",".join(urls)


@pytest.mark.parametrize(
    ("url", "output"),
    [
        ("ftp://127.0.0.1:1", "URL scheme must be http, https, unix, or unixs"),
        ("127.0.0.1:44", "URL scheme must be http, https, unix, or unixs"),
        ("localhost:44", "URL scheme must be http, https, unix, or unixs"),
        ("http://127.0.0.1", 'does not have the form "host:port"'),
        ("http://a@127.0.0.1:1", 'does not have the form "host:port"'),
        ("http://127.0.0.1:1/path", "URL must not contain a path"),
        ("http://127.0.0.1:1?q", "URL must not contain a path"),
        ("http://127.0.0.1:x", "URL like http://host:port"),
        ("http://127.0.0.1:70000", "URL like http://host:port"),
        ("http://[::1:1", "URL like http://host:port"),
        ("unix://a:1", "Unix sockets are not supported"),
        ("http://example.com:1", "expected IP in URL for binding"),
        ("http://:1", "expected IP in URL for binding"),
        ("http://127.0.0.1:1\x7f", "without spaces or control characters"),
        ("", "expected at least one URL"),
    ],
)
def test_invalid_listen_url_is_named_in_the_error(url, output):
    with pytest.raises(ValueError, match=output.replace("(", "\\(")) as caught:
        Urls(bind=True).parse(url)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("url", "output"),
    [
        ("http://:1", r'must be "host:port" \(unexpected empty host \(http://:1\)\)'),
        ("http://a:0", "expected a port from 1 to 65535"),
        ("http://ä:1", "expected a host name or an IP address"),
    ],
)
def test_invalid_advertised_url_is_named_in_the_error(url, output):
    with pytest.raises(ValueError, match=output):
        Urls().parse(url)


def test_a_host_name_can_be_advertised():
    assert Urls().parse("http://host-1.example:1") == ("http://host-1.example:1",)


def test_member_name_repeated_in_initial_cluster_gets_several_peer_urls():
    members = InitialCluster().parse("a=http://h:1,b=http://h:2,,a=http://h:3")
    assert members == (("a", ("http://h:1", "http://h:3")), ("b", ("http://h:2",)))
    assert InitialCluster().format(members) == "a=http://h:1,a=http://h:3,b=http://h:2"


@pytest.mark.parametrize(
    "text", ["", "default", "=http://h:1", "a=", "a=h:1", "a=ftp://h:1", ",,"]
)
def test_initial_cluster_requires_name_url_pairs(text):
    with pytest.raises(ValueError, match=r"expected|URL scheme"):
        InitialCluster().parse(text)


@pytest.mark.parametrize(
    "url", ["unix:///run/kvd.sock", "unix://localhost:2379", "unix://127.0.0.1:1"]
)
def test_client_urls_accept_unix_sockets(url):
    assert Urls(bind=True, unix=True).parse(f"http://127.0.0.1:1,{url}")[1] == url
    with pytest.raises(UnusableValueError, match="Unix sockets are not supported"):
        Urls(bind=True).parse(url)


@pytest.mark.parametrize(
    ("url", "output"),
    [
        ("unix://", "host:port"),
        ("unix://kvd.sock", "host:port"),
        ("unix://localhost:m1", "host:port"),
        ("unix:///run/", "must name a file"),
        ("unix:///" + "x" * 107, "at most 107 bytes long"),
        ("unixs://localhost:1", "unixs is not supported"),
    ],
)
def test_invalid_unix_socket_path_is_rejected(url, output):
    with pytest.raises(ValueError, match=output):
        Urls(unix=True).parse(url)


def test_jwt_auth_token_settings_are_parsed():
    kind = AuthToken()
    assert kind.parse("simple") is None
    text = "jwt,priv-key=a.pem,pub-key=b.pem,sign-method=ES256,ttl=10m"
    assert kind.parse(text) == TokenSigning("ES256", "b.pem", "a.pem", 600)
    assert kind.parse("jwt,sign-method=RS256,pub-key=b.pem").ttl_seconds == 300


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("jvt", "expected simple or jwt"),
        ("simple,ttl=5m", "expected simple or jwt"),
        ("jwt", "expected sign-method to be one of RS256"),
        ("jwt,sign-method=none,priv-key=a", "expected sign-method to be one of RS256"),
        ("jwt,sign-method=RS256", "RS256 requires priv-key=FILE"),
        ("jwt,sign-method=HS256,pub-key=a", "HS256 requires priv-key=FILE"),
        ("jwt,ttl", "JWT parameter 1 is invalid;"),
        ("jwt,ttl=5m,ttl=5m", "JWT parameter 2 is invalid;"),
        ("jwt,kid=5", "JWT parameter 1 is invalid;"),
        ("jwt,sign-method=RS256,priv-key=a,ttl=5", "expected a duration"),
        ("jwt,sign-method=RS256,priv-key=a,ttl=5ms", "a token ttl of at least 1s"),
    ],
)
def test_invalid_jwt_auth_token_settings_are_rejected(text, expected):
    with pytest.raises(ValueError, match=expected):
        AuthToken().parse(text)


def test_peer_unix_socket_url_must_be_unix_host_port_rather_than_a_path():
    assert Urls(peer=True).parse("unix://m1:0") == ("unix://m1:0",)
    assert InitialCluster().parse("a=unix://m1:1") == (("a", ("unix://m1:1",)),)
    with pytest.raises(ValueError, match="must be named unix://host:port"):
        Urls(peer=True).parse("unix:///run/peer.sock")


def test_only_a_client_url_may_advertise_port_zero():
    assert BY_NAME["advertise-client-urls"].kind.parse("http://a:0") == ("http://a:0",)
    with pytest.raises(ValueError, match="expected a port from 1"):
        BY_NAME["initial-advertise-peer-urls"].kind.parse("http://a:0")
