"""
Measure the leader's CPU time per linearizable read and per watch event with replicas.

Run from the root of the project::

    make bench-replicas
    .venv/bin/python -m bench replicas --replicas 0 1 --seconds 2

Three voters get more and more read replicas. Without replicas the leader serves the
whole load, and otherwise each replica serves an equal load. The exit status
is 1 if a read through one replica costs the leader more than ``GOAL`` times the
CPU time of a read that it serves itself.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from threading import Lock

from bench.conditions import observe_machine, use_build
from bench.v3_loads import V3Client, fan_out, h2load, key_of, new_put
from kvd.store.protobuf import messages as pb
from tests.support.servers import Implementation, Server, cluster, kill_all, start_all

VOTERS = 3
GOAL = 0.2
WATCHERS, PUTS = 1000, 100


def configure(directory: Path, replicas: int) -> list[Server]:
    """Configure the voters, followed by replicas that join in order."""
    servers = cluster(Implementation.KVD, directory, VOTERS + replicas)
    peers = str(servers[0].options["initial-cluster"]).split(",")
    for count, server in enumerate(servers, 1):
        server.options["initial-cluster"] = ",".join(peers[: max(count, VOTERS)])
        if count > VOTERS:
            server.options |= {
                "read-replica": True,
                "initial-cluster-state": "existing",
            }
    return servers


def join(replica: Server, leader: Server) -> None:
    url = str(replica.options["initial-advertise-peer-urls"])
    with V3Client(leader.port) as client:
        client.call("Cluster/MemberAdd")(
            pb.MemberAddRequest(peerURLs=[url], isLearner=True)
        )
    replica.start()
    replica.wait_ready()


def measure(
    leader: Server, targets: Sequence[Server], load: Callable[[Server], float]
) -> tuple[float, float]:
    """
    Load all targets at once.

    :param load: loads one server, and returns the number of operations.
    :returns: the CPU microseconds per operation of the leader and of the targets.
    """

    def cpu_seconds() -> tuple[float, float]:
        return leader.cpu_seconds(), sum(server.cpu_seconds() for server in targets)

    before = cpu_seconds()
    with ThreadPoolExecutor(len(targets)) as pool:
        count = sum(pool.map(load, targets))
    after = cpu_seconds()
    return (after[0] - before[0]) / count * 1e6, (after[1] - before[1]) / count * 1e6


def run(servers: Sequence[Server], options: argparse.Namespace) -> dict[int, float]:
    """Print one row per number of replicas, and return the leader's cost per read."""
    watching = Lock()

    def read(server: Server) -> float:
        result = h2load(
            server,
            server.location.directory,
            "Range of one key",
            streams=options.streams,
            seconds=options.seconds,
        )
        return result.value * options.seconds

    def watch(server: Server) -> float:
        # Each server's watchers get their own writes, which the leader must commit.
        # That is the worst case. They watch the same key, so they must take turns.
        with watching:
            fan_out(server, WATCHERS, PUTS)
        return WATCHERS * PUTS

    start_all(servers[:VOTERS])
    name = servers[0].leader_name()
    leader = next(server for server in servers if server.options["name"] == name)
    with V3Client(leader.port) as client:
        client.call("KV/Put")(new_put(key_of(7)))
    print("CPU microseconds   per linearizable read          per watch event")
    print("replicas          leader  serving member   leader  serving member")
    costs, joined = {}, 0
    for count in sorted(options.replicas):
        replicas = servers[VOTERS : VOTERS + count]
        for replica in replicas[joined:]:
            join(replica, leader)
        joined, row = count, []
        for load in (read, watch):
            rounds = [
                measure(leader, replicas or [leader], load)
                for _ in range(options.rounds)
            ]
            row += map(median, zip(*rounds, strict=True))
        if leader.leader_name() != name:
            sys.exit("the leader has changed; repeat the run on an idle machine")
        print("{:8} {:15.2f} {:15.2f} {:8.2f} {:15.2f}".format(count, *row), flush=True)
        costs[count] = row[0]
    return costs


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench replicas", description=__doc__.strip().splitlines()[0]
    )
    parser.add_argument("--build", default="", help="the directory of a native build")
    parser.add_argument("--replicas", type=int, nargs="+", default=[0, 1, 2, 4])
    parser.add_argument("--streams", type=int, default=256, help="reads per server")
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    print(use_build(options.build))
    describe_machine = observe_machine()
    with tempfile.TemporaryDirectory() as directory:
        servers = configure(Path(directory), max(options.replicas))
        try:
            costs = run(servers, options)
        finally:
            kill_all(servers)
    print(describe_machine())
    if not {0, 1} <= costs.keys():
        return 0
    share = costs[1] / costs[0]
    print(f"a read through one replica costs the leader {share:.2f} of a direct read")
    return share > GOAL
