"""
The checks that the chart's hooks run in the kvd image (docs/design/membership.rst).

Usage: hooks.py preflight|test TARGET, where TARGET is a :class:`Target` as
JSON. The checks read only the pods' metrics ports, which need no credentials.
"""

import json
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

# Autopilot takes the vote from a leaving member only if this many voters remain.
VOTERS_MIN = 3
# A StatefulSet stops all surplus pods at once, and each must hand over its vote.
REMOVALS_MAX = 2


class Target(NamedTuple):
    """
    The Helm revision that is to be deployed.

    :ivar name: the name of the voters' StatefulSet and of the client Service.
    :ivar size: ``replicaCount``.
    :ivar peer_urls: the peer URL of every possible pod, by ordinal.
    :ivar restores: whether ``restore-from`` is set.
    """

    name: str
    size: int
    peer_urls: list[str]
    restores: bool
    timeout_seconds: int

    def pod_names(self, ordinals: Iterable[int]) -> str:
        """List pods for a message."""
        return ", ".join(f"{self.name}-{ordinal}" for ordinal in sorted(ordinals))


class Pod(NamedTuple):
    """What a running pod reports. The defaults describe one that is not a member."""

    is_ready: bool = False
    cluster_size: int = 0  # 0 without autopilot
    cluster_id: str = ""
    voter_urls: frozenset[str] = frozenset()


def query_pod(target: Target, ordinal: int) -> Pod | None:
    """Return a pod's report, or None if it does not respond."""

    def get(path: str) -> str:
        # The short name resolves even if the target has the wrong clusterDomain.
        host = f"{target.name}-{ordinal}.{target.name}-members"
        with closing(HTTPConnection(host, 2381, target.timeout_seconds)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else ""

    try:
        # /readyz does a linearizable read, so a ready pod then lists current voters.
        is_ready = bool(get("/readyz"))
        metrics = get("/metrics")
    except (OSError, HTTPException):
        return None
    return Pod(
        is_ready=is_ready,
        cluster_size=int(
            "".join(re.findall(r"\nkvd_cluster_size (\d+)", metrics)) or 0
        ),
        cluster_id="".join(re.findall(r'\nkvd_cluster_id{cluster_id="(\w+)', metrics)),
        voter_urls=frozenset(re.findall(r'\nkvd_voter{peer_urls="(.*)"', metrics)),
    )


def query_pods(target: Target) -> dict[int, Pod]:
    """Return the reports of all pods that respond, by ordinal."""
    ordinals = range(len(target.peer_urls))
    with ThreadPoolExecutor(len(ordinals)) as pool:
        pods = pool.map(lambda ordinal: query_pod(target, ordinal), ordinals)
    return {ordinal: pod for ordinal, pod in enumerate(pods) if pod is not None}


def option_problem(environ: Mapping[str, str]) -> str | None:
    """Return kvd's objections to the options in these variables, or None."""
    # The Job lacks the members' volumes, so it cannot read a configuration file.
    no_file = dict.fromkeys(("KVD_CONFIG", "KVD_CONFIG_FILE", "ETCD_CONFIG_FILE"), "")
    done = subprocess.run(
        ["kvd", "--check-config"],  # noqa: S607 -- the image sets PATH
        env={**environ, **no_file},
        capture_output=True,
        text=True,
        check=False,
    )
    if "check-config" in done.stderr:
        return "this chart needs an image of kvd 26.12.0 or later. Set image.tag"
    return done.stderr.strip() if done.returncode else None


def change_problem(
    target: Target, pods: Mapping[int, Pod], *, has_run: bool = True
) -> str | None:
    """Return why deploying ``target`` could cost the quorum, or None if it is safe."""
    ready = {ordinal for ordinal, pod in pods.items() if pod.is_ready}
    urls = {url for ordinal in ready or pods for url in pods[ordinal].voter_urls}
    if not urls:
        if not has_run or (target.restores and pods.keys() == set(range(target.size))):
            return None
        return (
            "no pod reports the cluster's members. Check the pods' logs, and that no "
            "NetworkPolicy keeps this Job from port 2381"
        )
    if foreign := urls - set(target.peer_urls):
        return (
            f"a voter has the peer URL {min(foreign)}, but the pods would use URLs "
            f"like {target.peer_urls[0]}. A rolling upgrade cannot turn TLS on or off "
            "or change clusterDomain. Restore a backup into a new release instead"
        )
    voters = {target.peer_urls.index(url) for url in urls}
    if target.size != len(voters) and not all(pods[it].cluster_size for it in ready):
        return "resizing needs autopilot on all pods. Enable it in a separate upgrade"
    return _removal_problem(target, voters, ready) or _restart_problem(
        target, voters, ready
    )


def _removal_problem(target: Target, voters: set[int], ready: set[int]) -> str | None:
    kept = set(range(target.size))
    # A ready learner may be promoted at any moment, except as the second voter.
    removed = (voters | ready if len(voters | ready) >= VOTERS_MIN else voters) - kept
    if not removed:
        return None
    if target.size < VOTERS_MIN or len(removed) > REMOVALS_MAX:
        return (
            f"removing {target.pod_names(removed)} would cost the quorum. One change "
            f"can remove at most {REMOVALS_MAX} members, and must leave {VOTERS_MIN}"
        )
    if missing := (kept | voters) - (voters & ready):
        return (
            f"removing {target.pod_names(removed)} could cost the quorum, because "
            f"these pods are not ready voters: {target.pod_names(missing)}. Bring them "
            "back first, or remove surplus ones with kvctl member remove"
        )
    return None


def _restart_problem(target: Target, voters: set[int], ready: set[int]) -> str | None:
    # A StatefulSet replaces its pods from the highest ordinal down, and waits for each
    # one. It therefore stops a pod only when all higher ones are ready.
    for ordinal in voters & ready:
        down = set(range(ordinal)) - ready
        running = voters - down - {ordinal}
        if down and len(running) <= len(voters) // 2:
            return (
                f"restarting {target.pod_names([ordinal])} would cost the quorum, "
                f"because these pods are not ready: {target.pod_names(down)}. Bring "
                "them back first"
            )
    return None


def health_problem(target: Target, pods: Mapping[int, Pod]) -> str | None:
    """Return why the pods are not the ready voters of one cluster, or None."""
    # After a rejected upgrade, helm test runs with values that were never deployed.
    size = max((pod.cluster_size for pod in pods.values()), default=0) or target.size
    expected = set(range(size))
    if down := expected - {ordinal for ordinal, pod in pods.items() if pod.is_ready}:
        return f"these pods are not ready: {target.pod_names(down)}"
    if len({pods[ordinal].cluster_id for ordinal in expected}) > 1:
        return "the pods belong to different clusters"
    for ordinal in expected:
        if len(urls := pods[ordinal].voter_urls) != size:
            return f"expected {size} voters, but found {', '.join(sorted(urls))}"
    return None


def preflight(target: Target) -> None:
    """Exit with the reason if an upgrade or a rollback is invalid or unsafe."""
    has_run = any(name.endswith("_INITIAL_CLUSTER_STATE") for name in os.environ)
    if problem := option_problem(os.environ) or change_problem(
        target, query_pods(target), has_run=has_run
    ):
        sys.exit(
            f"Nothing was changed: {problem}. See "
            "docs/operations/helm.rst, Rejected changes, for "
            "how to skip this check, and how to clear the status pending-rollback."
        )


def test(target: Target) -> None:
    """Exit with the reason unless the cluster is healthy and its Service works."""
    deadline = time.monotonic() + 45  # The pods may still be starting.
    while problem := health_problem(target, query_pods(target)) or _service_problem(
        target
    ):
        if time.monotonic() > deadline:
            sys.exit(problem)
        time.sleep(2)


def _service_problem(target: Target) -> str | None:
    try:
        socket.create_connection((target.name, 2379), target.timeout_seconds).close()
    except OSError as error:
        return f"cannot connect to the Service {target.name}: {error}"
    return None


if __name__ == "__main__":
    hook = {"preflight": preflight, "test": test}[sys.argv[1]]
    hook(Target(**json.loads(sys.argv[2])))
