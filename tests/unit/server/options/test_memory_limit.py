"""Tests the defaults that derive from the memory limit."""

import pytest

from kvd.config import Config
from kvd.server.options.load import load
from tests.support.fake_machine import FakeMachine

MIB = 1 << 20


def load_within(limit_mib, *flags):
    return load(
        flags=flags,
        environ={},
        machine=FakeMachine(memory_limit_bytes=limit_mib * MIB),
    )


@pytest.mark.parametrize("flags", [(), [("quota-backend-bytes", "0")]])
def test_memory_limit_lowers_the_default_quota_and_client_budget(flags):
    loaded = load_within(512, *flags)
    assert loaded.config.storage_quota_bytes == 128 * MIB
    assert loaded.config.client_memory_bytes == 48 * MIB
    assert "(128 MiB) to fit the memory limit of 512 MiB" in loaded.warnings[0]


def test_large_memory_limit_changes_no_default():
    loaded = load_within(64 << 10)
    assert (loaded.config, loaded.warnings) == (Config(memory_limit_bytes=64 << 30), ())


@pytest.mark.parametrize("quota", [-1, 400 * MIB])
def test_explicit_quota_beyond_the_memory_limit_is_kept_with_a_warning(quota):
    loaded = load_within(512, ("quota-backend-bytes", str(quota)))
    assert loaded.config.quota_backend_bytes == quota
    assert "does not fit the memory limit" in loaded.warnings[0]


def test_tiny_memory_limit_gives_usable_defaults_and_a_warning():
    loaded = load_within(64)
    assert loaded.config.client_memory_bytes == 16 * MIB
    assert "raise it to at least 256 MiB" in loaded.warnings[0]


def test_memory_limit_lowers_the_default_connection_and_handshake_limits():
    loaded = load_within(512)
    assert loaded.config.connections_max == 2457
    assert loaded.config.tls_handshakes_max == 2457
    assert "connections-max: using 2457 to fit" in "".join(loaded.warnings)


def test_explicit_connection_limit_beyond_the_memory_limit_is_kept():
    assert load_within(256, ("connections-max", "5000")).config.connections_max == 5000


def test_explicit_memory_limit_replaces_the_detected_one():
    explicit = load_within(64 << 10, ("memory-limit-bytes", str(512 * MIB)))
    assert explicit.config == load_within(512).config
