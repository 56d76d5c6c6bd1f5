"""Loads a configuration, and lists options that depend on each other."""

import pytest

from kvd.errors import ConfigError
from kvd.server.options.load import load
from tests.support.fake_machine import FakeMachine


class _EveryDirectory:
    def __contains__(self, path):
        return True


def load_config(file="", *, flags=(), environ=None, new=True):
    members = () if new else _EveryDirectory()
    return load(
        flags=[*([("config", "kvd.yml")] if file else []), *flags],
        environ=environ or {},
        machine=FakeMachine(files={"kvd.yml": file.encode()}, members=members),
    )


def problems(file="", **others):
    with pytest.raises(ConfigError) as caught:
        load_config(file, **others)
    return list(caught.value.problems)


# Additional settings that some options require.
REQUIRED_SETTINGS = {
    "cert-file": "c",
    "key-file": "k",
    "trusted-ca-file": "a",
    "listen-client-urls": "https://127.0.0.1:8",
    "listen-client-http-urls": "https://127.0.0.1:6",
    "peer-cert-file": "c",
    "peer-key-file": "k",
    "peer-trusted-ca-file": "a",
}
# Options that are valid only together.
OPTION_PAIRS = [
    {"discovery-endpoints": "a:1,https://b:2", "discovery-token": "t"},
    {"discovery-cert": "c", "discovery-key": "k"},
    {"autopilot": "true", "autopilot-peers": "http://a:1", "cluster-size": "3"},
    {"peer-client-cert-file": "c", "peer-client-key-file": "k"},
]
