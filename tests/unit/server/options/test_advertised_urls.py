"""A member that listens on 0.0.0.0 advertises the default route's address."""

import attrs
import pytest

from kvd.config import Config
from kvd.server.options.advertised_urls import replace_localhost_defaults
from kvd.server.options.load import load
from tests.support.fake_machine import FakeMachine

EVERYWHERE = ("http://0.0.0.0:3380",)


def apply_reachable_urls(given=(), host="192.0.2.7", **fields):
    config = attrs.evolve(Config(), **fields)
    return replace_localhost_defaults(config, given, lambda: host)


def test_default_peer_url_is_replaced_by_the_default_route_address():
    config, (line,) = apply_reachable_urls(name="m1", listen_peer_urls=EVERYWHERE)
    assert config.initial_advertise_peer_urls == ("http://192.0.2.7:3380",)
    assert config.initial_cluster == (("m1", ("http://192.0.2.7:3380",)),)
    assert config.advertise_client_urls == Config().advertise_client_urls
    assert line == (
        "initial-advertise-peer-urls: advertising http://192.0.2.7:3380, "
        "the address of the default route"
    )


def test_localhost_client_url_is_replaced_by_the_default_route_address():
    config, (line,) = apply_reachable_urls(
        {"advertise-client-urls"}, listen_client_urls=("http://0.0.0.0:3379",)
    )
    assert config.advertise_client_urls == ("http://192.0.2.7:3379",)
    assert config.initial_cluster == Config().initial_cluster
    assert "advertise-client-urls: advertising http://192.0.2.7:3379" in line


def test_default_route_address_does_not_replace_an_explicit_initial_cluster():
    config, _ = apply_reachable_urls({"initial-cluster"}, listen_peer_urls=EVERYWHERE)
    assert config.initial_cluster == Config().initial_cluster


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"listen_peer_urls": ("http://127.0.0.1:1", *EVERYWHERE)},
        {
            "listen_peer_urls": EVERYWHERE,
            "initial_advertise_peer_urls": ("http://a:1",),
        },
    ],
)
def test_default_route_address_does_not_replace_explicit_advertised_urls(fields):
    config = attrs.evolve(Config(), **fields)
    assert replace_localhost_defaults(config, (), lambda: pytest.fail("asked")) == (
        config,
        [],
    )


def test_advertising_localhost_for_lack_of_a_default_route_causes_a_warning():
    config, (line,) = apply_reachable_urls(host="", listen_peer_urls=EVERYWHERE)
    assert config.initial_advertise_peer_urls == Config().initial_advertise_peer_urls
    assert "localhost, which other machines cannot reach" in line


def test_loading_the_config_warns_when_a_default_advertised_url_is_replaced():
    loaded = load(
        flags=[("listen-peer-urls", EVERYWHERE[0])],
        environ={},
        machine=FakeMachine(host="192.0.2.7"),
    )
    assert loaded.config.initial_cluster == (("default", ("http://192.0.2.7:3380",)),)
    assert "default route" in loaded.warnings[0]
