"""
The checks that the chart's hooks run in the kvd image (docs/design/helm.rst).

Usage: hooks.py preflight|bootstrap|test TARGET, where TARGET is a :class:`Target` as
JSON. The checks read only the pods' metrics ports, which need no credentials.
"""

import json
import re
import socket
import sys
import time
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

# Autopilot takes the vote from a stopping member only if this many voters remain.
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
    revision: int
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


def change_problem(target: Target, pods: Mapping[int, Pod]) -> str | None:
    """Return why deploying ``target`` could cost the quorum, or None if it is safe."""
    ready = {ordinal for ordinal, pod in pods.items() if pod.is_ready}
    urls = {url for ordinal in ready or pods for url in pods[ordinal].voter_urls}
    if not urls:
        if target.restores and pods.keys() == set(range(target.size)):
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
    # A ready learner may be promoted at any moment.
    removed = (voters | ready) - kept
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
            "back first"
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


def _is_installed(target: Target) -> bool:
    try:
        socket.getaddrinfo(target.name, None)
    except socket.gaierror as error:
        return error.errno != socket.EAI_NONAME
    return True


def preflight(target: Target) -> None:
    """Exit with the reason if an upgrade or a rollback is unsafe."""
    pods = query_pods(target)
    # Argo CD also runs this hook before the first installation.
    if not pods and target.revision == 1 and not _is_installed(target):
        return
    if problem := change_problem(target, pods):
        sys.exit(
            f"Nothing was changed: {problem}. See "
            "docs/operations/helm.rst, Rejected changes, for "
            "how to skip this check, and how to clear the status pending-rollback."
        )


def bootstrap(target: Target) -> None:
    """Wait until a cluster exists."""
    while not any(pod.is_ready for pod in query_pods(target).values()):
        time.sleep(1)


def test(target: Target) -> None:
    """Exit with the reason unless the cluster is healthy and its Service works."""
    if problem := health_problem(target, query_pods(target)):
        sys.exit(problem)
    try:
        socket.create_connection((target.name, 2379), target.timeout_seconds).close()
    except OSError as error:
        sys.exit(f"cannot connect to the Service {target.name}: {error}")


if __name__ == "__main__":
    hook = {"preflight": preflight, "bootstrap": bootstrap, "test": test}[sys.argv[1]]
    hook(Target(**json.loads(sys.argv[2])))
