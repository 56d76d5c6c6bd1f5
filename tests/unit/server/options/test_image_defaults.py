"""The image's ``KVD_DEFAULT_*`` variables rank below everything that a user sets."""

import re
from pathlib import Path

import pytest

from kvd.bootstrap.sole_member import listening_seconds
from kvd.errors import ConfigError
from kvd.server.options.load import load
from tests.support.fake_machine import FakeMachine

DOCKERFILE = Path(__file__).parents[4] / "deploy/Dockerfile"
IMAGE = dict(re.findall(r"(KVD_\w+)=(\S+)", DOCKERFILE.read_text()))
DATA_DIR = "/var/lib/kvd/data"
SOURCES = {
    "file": {"file": "data-dir: /own"},
    "etcd": {"ETCD_DATA_DIR": "/own"},
    "kvd": {"KVD_DATA_DIR": "/own"},
    "flag": {"flags": [("data-dir", "/own")]},
}


def load_in_image(file="{}", flags=(), used=(), **environ):
    return load(
        flags=[("config", "kvd.yml"), *flags],
        environ=IMAGE | environ,
        machine=FakeMachine(
            files={"kvd.yml": file.encode()}, members=used, host="10.0.0.1"
        ),
    )


@pytest.mark.parametrize("file", ["{}", "data-dir: ''"])
def test_image_without_settings_serves_on_all_addresses_from_its_volume(file):
    config = load_in_image(file).config
    assert config.data_dir == DATA_DIR
    assert config.listen_client_urls == ("http://0.0.0.0:2379",)


@pytest.mark.parametrize("source", SOURCES)
def test_every_source_overrides_an_image_default_without_a_warning(source):
    loaded = load_in_image(**SOURCES[source])
    assert loaded.config.data_dir == "/own"
    assert "data-dir" not in str(loaded.warnings)


def test_image_listens_for_peers_unless_its_peer_port_is_on_loopback():
    """By default it advertises the container's address, so its cluster can grow."""
    assert listening_seconds(load_in_image().config) == 6
    alone = load_in_image(KVD_LISTEN_PEER_URLS="http://localhost:2380")
    assert listening_seconds(alone.config) == 0


def test_client_tls_options_secure_the_default_client_port():
    config = load_in_image("{cert-file: c, key-file: k, trusted-ca-file: a}").config
    assert config.listen_client_urls == ("https://0.0.0.0:2379",)
    assert config.advertise_client_urls[0].startswith("https:")
    assert config.listen_peer_urls == ("http://0.0.0.0:2380",)


def test_peer_tls_options_secure_the_default_peer_port():
    config = load_in_image(ETCD_PEER_AUTO_TLS="true").config
    assert config.listen_peer_urls == ("https://0.0.0.0:2380",)
    assert config.initial_advertise_peer_urls == ("https://10.0.0.1:2380",)


def test_incomplete_tls_options_do_not_open_a_plain_default_port():
    with pytest.raises(ConfigError, match="cert-file"):
        load_in_image("trusted-ca-file: a")


def test_explicit_http_url_is_kept_despite_tls_options():
    url = "http://127.0.0.1:2379"
    config = load_in_image("auto-tls: true", ETCD_LISTEN_CLIENT_URLS=url).config
    assert config.listen_client_urls == (url,)


@pytest.mark.parametrize("source", ["file", "etcd"])
def test_data_in_the_images_default_directory_is_not_silently_left_behind(source):
    with pytest.raises(ConfigError, match=f"set data-dir to {DATA_DIR}"):
        load_in_image(used=[DATA_DIR], **SOURCES[source])
    load_in_image(used=[DATA_DIR, "/own"], **SOURCES[source])


@pytest.mark.parametrize("source", ["kvd", "flag"])
def test_data_dir_from_a_flag_or_kvds_own_variable_may_be_empty(source):
    assert load_in_image(used=[DATA_DIR], **SOURCES[source]).config.data_dir == "/own"
