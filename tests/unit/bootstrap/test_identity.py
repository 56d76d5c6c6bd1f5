"""The first Raft log entries, which each initial member writes independently."""

import attrs
import pytest

from kvd.bootstrap.identity import (
    bootstrap_log,
    initial_member_identity,
    initial_member_records,
)
from kvd.config import Config

A, B, C = (f"http://10.0.0.{number}:2380" for number in (1, 2, 3))
CONFIG = Config(name="a", initial_cluster=(("a", (A, B)), ("c", (C,))))


def first_entries(config):
    return bootstrap_log(initial_member_records(config))


@pytest.mark.parametrize(
    "cluster",
    [
        (("a", (A, B)), ("other", (C,))),  # a different member name
        (("c", (C,)), ("a", (A, B))),  # members in a different order
        (("a", (B, A)), ("c", (C,))),  # URLs in a different order
    ],
)
def test_equivalent_initial_cluster_values_give_the_same_bootstrap_log_entries(cluster):
    """
    The corruption check compares member names too.

    An initial member that fails immediately never publishes its name, so the first
    entries must not contain one.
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
        {"discovery": "http://discovery.example/another"},
        {"discovery_token": "another"},
    ],
)
def test_options_that_change_the_bootstrap_log_entries_also_change_the_cluster_id(
    changes,
):
    other = attrs.evolve(CONFIG, **changes)
    assert first_entries(other) != first_entries(CONFIG)
    ours, theirs = (
        initial_member_identity(item, initial_member_records(item))
        for item in (CONFIG, other)
    )
    assert ours.cluster_id != theirs.cluster_id
