"""The first entries of a log, which each founder writes by itself."""

from __future__ import annotations

import attrs
import pytest

from kvd.config import Config
from kvd.server.bootstrap.identity import (
    bootstrap_log,
    identity_of,
    initial_member_records,
)

A, B, C = (f"http://10.0.0.{number}:2380" for number in (1, 2, 3))
CONFIG = Config(name="a", initial_cluster=(("a", (A, B)), ("c", (C,))))


def first_entries(config):
    return bootstrap_log(initial_member_records(config))


@pytest.mark.parametrize(
    "cluster",
    [
        (("a", (A, B)), ("other", (C,))),  # another name for a member
        (("c", (C,)), ("a", (A, B))),  # another order of members
        (("a", (B, A)), ("c", (C,))),  # and of URLs
    ],
)
def test_founders_that_write_one_cluster_differently_begin_with_one_log(cluster):
    """
    The states of members are compared, names too, and a founder that is lost at once
    never says its own.
    """
    assert first_entries(attrs.evolve(CONFIG, initial_cluster=cluster)) == (
        first_entries(CONFIG)
    )


@pytest.mark.parametrize(
    "changes",
    [
        {"initial_cluster": (("a", (A,)), ("c", (C,)))},
        {"initial_cluster": (("a", (A, B)), ("c", (C.replace("10.0.0.3", "c"),)))},
        {"initial_cluster_token": "another"},
    ],
)
def test_founders_whose_first_entries_differ_are_of_different_clusters(changes):
    other = attrs.evolve(CONFIG, **changes)
    assert first_entries(other) != first_entries(CONFIG)
    ours, theirs = (
        identity_of(each, initial_member_records(each)) for each in (CONFIG, other)
    )
    assert ours.cluster_id != theirs.cluster_id
