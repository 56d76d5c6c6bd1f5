"""Tests for raising the file descriptor limit and dividing it among its uses."""

import resource

import pytest

from kvd.base.process.descriptors import (
    ConnectionLimits,
    ResourceLimits,
    divide_descriptors,
    raise_descriptor_limit,
)
from tests.unit.base.process.descriptors_helpers import Descriptors

NO_LIMIT = resource.RLIM_INFINITY


@pytest.mark.parametrize(
    ("before", "after", "allowed"),
    [
        ((1024, 4096), (2000, 4096), 2000),
        ((1024, NO_LIMIT), (2000, NO_LIMIT), 2000),
        ((1024, 1500), (1500, 1500), 1500),
        ((1024, 1024), (1024, 1024), 1024),
        # A sufficient limit is never lowered.
        ((2000, 4096), (2000, 4096), 2000),
        ((4096, 4096), (4096, 4096), 2000),
        ((NO_LIMIT, NO_LIMIT), (NO_LIMIT, NO_LIMIT), 2000),
    ],
)
def test_soft_limit_is_raised_as_needed_up_to_the_hard_limit(before, after, allowed):
    descriptors = Descriptors(*before)
    assert raise_descriptor_limit(2000, descriptors.limits) == allowed
    assert descriptors.now == after


@pytest.mark.parametrize("rejection", [PermissionError(1, "no"), ValueError("no")])
def test_limit_is_unchanged_if_setrlimit_fails(rejection):
    descriptors = Descriptors(1024, 4096, rejection=rejection)
    assert raise_descriptor_limit(2000, descriptors.limits) == 1024
    assert descriptors.now == (1024, 4096)


def test_resource_limits_use_getrlimit_and_setrlimit_by_default():
    assert ResourceLimits().get(resource.RLIMIT_NOFILE) == resource.getrlimit(
        resource.RLIMIT_NOFILE
    )
    assert ResourceLimits().set is resource.setrlimit


@pytest.mark.parametrize(
    ("available", "clients", "handshakes", "expected"),
    [
        # Without TLS, clients get half, or everything beyond the reserved descriptors.
        (256, 10_000, 0, (128, 1)),
        (512, 10_000, 0, (256, 1)),
        (1024, 10_000, 0, (524, 1)),
        (256, 100, 0, (100, 1)),
        # With TLS, clients and handshakes share in the ratio of their defaults.
        (1024, 10_000, 1000, (477, 47)),
        (1024, 477, 1000, (477, 47)),
        (1024, 20, 1000, (20, 504)),
        (11_400, 10_000, 1000, (9910, 990)),
        (4, 10_000, 1000, (2, 1)),
    ],
)
def test_low_descriptor_limit_is_split_between_client_connections_and_tls_handshakes(
    available, clients, handshakes, expected
):
    found = divide_descriptors(
        available, clients=clients, handshakes=handshakes, sockets_per_client=1
    )
    assert found == ConnectionLimits(clients=expected[0], handshakes=expected[1])


def test_each_client_of_a_proxy_needs_two_file_descriptors():
    expected = divide_descriptors(
        1024, clients=10_000, handshakes=0, sockets_per_client=2
    )
    assert expected.clients == 262
