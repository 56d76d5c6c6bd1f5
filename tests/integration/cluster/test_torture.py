"""Kills and freezes members, mostly the leader, while clients write."""

import os
import random

import pytest

from tests.integration.cluster.torture import (
    ClientHistory,
    Torture,
    converged_trees,
    find_violations,
)

SECONDS = float(os.environ.get("TEST_TORTURE_SECONDS", "20"))
SEED = int(os.environ.get("TEST_TORTURE_SEED", random.randrange(1 << 32)))


@pytest.mark.slow
def test_acknowledged_writes_survive_member_kills_and_freezes(make_cluster):
    servers = make_cluster(
        3,
        **{
            # Create and install snapshots frequently.
            "snapshot-count": 300,
            "snapshot-catchup-entries": 50,
            "event-history": 1_000_000,
        },
    )
    torture = Torture(servers, seed=SEED, seconds=SECONDS)
    history = torture.run()
    again = f"TEST_TORTURE_SEED={SEED} TEST_TORTURE_SECONDS={SECONDS:g}"
    trees = converged_trees(servers)
    index, leaves = trees[0]
    for server, (other_index, other) in zip(servers, trees, strict=True):
        differing = [key for key in leaves | other if leaves.get(key) != other.get(key)]
        assert (other_index, differing[:5]) == (index, []), f"{server.name}; {again}"
    problems = find_violations(history, leaves)
    assert not problems, "\n".join([*problems[:10], again])
    print(
        f"{len(history.writes)} writes, {len(history.swaps)} swaps,"
        f" {len(history.posts)} posts, {len(history.watched)} watched,"
        f" {sum(len(s) for _, s in history.streams)} in {len(history.streams)} streams;"
        f" {history.kills} kills, {history.leader_kills} of them leaders,"
        f" {history.freezes} freezes; {again}"
    )
    for server in servers:
        output = server.final_log()
        for word in ("Traceback", "critical"):
            assert word not in output, f"{server.name}; {again}\n{server.log_tail()}"
    assert history.has_enough(), again


def leaf(key, value, index):
    return {"key": key, "value": value, "modifiedIndex": index}


def consistent_history():
    """Return a client history, and a final tree that is consistent with it."""
    history = ClientHistory()
    history.tried = {
        "/torture/w0/1": "0-1",
        "/torture/w0/2": "0-2",
        "/torture/w1/1": "x",
    }
    history.writes = {"/torture/w0/1": ("0-1", 5), "/torture/w0/2": ("0-2", 6)}
    history.posts = {"/torture-queue/7": ("1", 7)}
    history.swaps = {1: 8, 2: 9}
    history.watched = {5: "/torture/w0/1", 6: "/torture/w0/2"}
    history.watch_passed = 6
    history.tried["/torture/w1/2"] = "z"
    history.writes["/torture/w1/2"] = ("z", 12)
    history.streams = [(1, [11, 12]), (11, []), (11, [12])]
    leaves = [
        leaf("/torture/w0/1", "0-1", 5),
        leaf("/torture/w0/2", "0-2", 6),
        leaf("/torture/w1/1", "x", 11),
        leaf("/torture/w1/2", "z", 12),
        leaf("/torture-queue/7", "1", 7),
        leaf("/torture-counter", "3", 10),
    ]
    return history, {leave["key"]: leave for leave in leaves}


def test_checker_accepts_consistent_history():
    assert find_violations(*consistent_history()) == []


@pytest.mark.parametrize(
    "breach",
    [
        lambda history, leaves: leaves.pop("/torture/w0/1"),
        lambda history, leaves: leaves["/torture/w0/1"].update(value="0-9"),
        lambda history, leaves: leaves["/torture/w0/1"].update(modifiedIndex=4),
        lambda history, leaves: leaves.pop("/torture-queue/7"),
        lambda history, leaves: leaves["/torture-counter"].update(value="1"),
        lambda history, leaves: leaves["/torture/w1/1"].update(value="y"),
        lambda history, leaves: history.swaps.update({2: 8}),
        lambda history, leaves: history.watched.pop(5),
        lambda history, leaves: history.streams.append((10, [11, 13])),
        lambda history, leaves: history.streams.append((10, [12, 11])),
        lambda history, leaves: history.streams.append((10, [12, 12])),
        lambda history, leaves: history.streams.append((12, [12])),
        lambda history, leaves: history.problem("seen while it ran"),
    ],
)
def test_checker_detects_inconsistent_history(breach):
    history, leaves = consistent_history()
    breach(history, leaves)
    assert find_violations(history, leaves)
