"""The decisions of the Helm chart's hooks. ``make kubernetes`` runs them in Jobs."""

import sys
from pathlib import Path

import pytest

from deploy.helm.kvd.files.hooks import (
    Pod,
    Target,
    change_problem,
    health_problem,
    option_problem,
)


def target(size, *, scheme="http", restores=False):
    urls = [f"{scheme}://kvd-{ordinal}:2380" for ordinal in range(7)]
    return Target("kvd", size, urls, restores, 1)


def pods(states):
    """
    Build the reports of pods from one character each.

    ``V`` is a ready voter, ``v`` a voter that is not ready, and ``x`` a voter that is
    down. ``L`` is a ready learner, ``-`` one that is down, and ``e`` an empty pod.
    """
    urls = zip(target(7).peer_urls, states, strict=False)
    voters = frozenset(url for url, state in urls if state in "Vvx")
    member = Pod(cluster_size=len(states), cluster_id="1", voter_urls=voters)
    return {
        ordinal: Pod() if state == "e" else member._replace(is_ready=state.isupper())
        for ordinal, state in enumerate(states)
        if state not in "x-"
    }


@pytest.mark.parametrize(
    ("states", "size"),
    [
        *[("V", 1), ("V", 3), ("V--", 1), ("VVV", 3), ("VVV", 7), ("VVx", 3)],
        *[("vxx", 3), ("xVVVV", 5), ("--VVV", 5), ("VVVxx", 5), ("VVVVV", 3)],
        *[("VVV--", 3), ("VVVV-", 3), ("VVVVVVV", 5), ("VVV----", 3), ("VL-", 1)],
    ],
)
def test_preflight_allows_a_change_that_cannot_cost_the_quorum(states, size):
    assert change_problem(target(size), pods(states)) is None


@pytest.mark.parametrize(
    ("states", "size", "reason"),
    [
        ("xVV", 3, "not ready: kvd-0."),
        ("VvV", 3, "not ready: kvd-1."),
        ("xVV", 5, "not ready: kvd-0."),
        ("eVV", 3, "not ready: kvd-0."),
        ("VxVxV", 5, "not ready: kvd-1, kvd-3."),
        ("x-VVV", 5, "not ready: kvd-0, kvd-1."),
        ("--VVV", 3, "not ready voters: kvd-0, kvd-1."),
        ("LVVVV", 3, "not ready voters: kvd-0."),
        ("VVVxx", 3, "not ready voters: kvd-3, kvd-4."),
        ("VVV", 1, "must leave 3"),
        ("VLL", 1, "must leave 3"),
        ("vxx", 1, "must leave 3"),
        ("VVVVVVV", 3, "at most 2"),
        ("xxx", 3, "no pod reports"),
        ("eee", 3, "no pod reports"),
    ],
)
def test_preflight_rejects_a_change_that_could_cost_the_quorum(states, size, reason):
    assert reason in change_problem(target(size), pods(states))


@pytest.mark.parametrize("states", ["VVV", "vxx"])
def test_preflight_rejects_a_change_of_the_peer_urls(states):
    assert "TLS" in change_problem(target(3, scheme="https"), pods(states))


def test_preflight_ignores_the_outdated_voters_of_a_pod_that_is_not_ready():
    assert change_problem(target(3), pods("VVV") | pods("xxxxv")) is None


def test_preflight_allows_a_restore_only_if_all_pods_are_waiting():
    assert change_problem(target(3, restores=True), pods("eee")) is None
    assert change_problem(target(3, restores=True), pods("eex"))


@pytest.mark.parametrize("states", ["xxx", "eex"])
def test_preflight_allows_any_repair_of_a_cluster_that_never_started(states):
    assert change_problem(target(1), pods(states), has_run=False) is None


@pytest.mark.slow
def test_preflight_validates_options_with_kvd():
    environ = {"PATH": str(Path(sys.executable).parent), "KVD_CONFIG": "/not/mounted"}
    assert option_problem(environ | {"KVD_SNAPSHOT_COUNT": "5"}) is None
    assert "expected" in option_problem(environ | {"KVD_SNAPSHOT_COUNT": "many"})


def test_helm_test_requires_the_ready_voters_of_one_cluster():
    healthy = pods("VVV")
    assert health_problem(target(3), healthy) is None
    assert "not ready: kvd-1" in health_problem(target(3), pods("VvV"))
    assert "expected 3 voters" in health_problem(target(3), pods("VVL"))
    split = healthy | {2: healthy[2]._replace(cluster_id="2")}
    assert "different clusters" in health_problem(target(3), split)


def test_helm_test_ignores_the_values_of_a_rejected_upgrade():
    assert health_problem(target(1, scheme="https"), pods("VVV")) is None
