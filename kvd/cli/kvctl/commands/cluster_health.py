"""``kvctl cluster-health``: checks the health of each member."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from kvd.base.gocompat import strings
from kvd.cli.kvctl.apis.members import MembershipClient
from kvd.cli.kvctl.apis.survey import (
    MemberStatusCollector,
    parse_metrics,
    require_responder,
    server_id,
)
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.connection import documents
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.errors import (
    NOT_HEALTHY,
    SERVER_ERROR,
    ClusterError,
    InvalidResponse,
    command_error,
)
from kvd.cli.kvctl.jobs import JobPool
from kvd.health.client_urls import is_shared, own_urls, urls_to_check
from kvd.health.findings import Level
from kvd.health.links import check_links
from kvd.health.member import Member
from kvd.health.observations import Metrics, Observation
from kvd.net.client_core import is_mounted, parse_endpoint

INTERVAL_SECONDS: Final = 10
_HEALTH: Final = "/health"


class _Target(NamedTuple):
    """
    A member with the client URLs at which it is checked.

    :ivar own_urls: the URLs that only this member advertises. Any other URL may be a
        balancer's.
    :ivar listed: all members, with their advertised URLs.
    """

    member: Member
    own_urls: Sequence[str]
    listed: Sequence[Member]


def check_health(
    context: Context, pause: Callable[[float], object] = time.sleep
) -> int:
    """
    Check the members' health once, or repeatedly with ``--forever``.

    :param pause: sleeps for the given number of seconds.
    """
    forever = context.is_set("forever")
    try:
        cluster, targets = _connect_and_list_members(context)
        while True:
            is_healthy = _report_health(context, cluster, targets)
            if not forever:
                return 0 if is_healthy else NOT_HEALTHY
            context.print_lines(f"\nnext check after {INTERVAL_SECONDS} second...\n")
            context.streams.out.flush()
            pause(INTERVAL_SECONDS)
            with suppress(ClusterError):  # During an outage, check the known members.
                targets = _list_targets(context, cluster)
    except KeyboardInterrupt:
        if forever:  # Ctrl-C is the normal way to stop --forever
            return 0
        raise


def _report_health(
    context: Context, cluster: Cluster, targets: Sequence[_Target]
) -> bool:
    """Print the health of the members and their links; return True if healthy."""
    observations = [_observe_health(context, cluster, target) for target in targets]
    links = list(check_links(observations))
    for found in links:
        context.print_lines(f"{found.level.value}: {strings.printable(found.message)}")
    is_cut = any(found.level is Level.PROBLEM for found in links)
    healthy = sum(seen.is_healthy for seen in observations)
    context.print_lines(health_summary(healthy, total=len(targets), is_cut=is_cut))
    return healthy == len(targets) and not is_cut


def health_summary(healthy: int, *, total: int, is_cut: bool = False) -> str:
    """
    Describe the cluster as healthy, degraded or unavailable.

    :param is_cut: whether cut links make the quorum depend on one member.
    """
    if healthy == total and not is_cut:
        return "cluster is healthy"
    return "cluster is degraded" if healthy else "cluster is unavailable"


def parse_health(body: bytes) -> bool:
    """
    Return whether the body of a ``/health`` response reports a healthy member.

    :raises InvalidResponse: if the ``health`` field is neither a string nor a boolean.
    """
    health = documents.parse_object(body).get("health")
    if health is not None and not isinstance(health, str | bool):
        raise InvalidResponse(
            f"response field health is neither true nor false: {health!r:.100}"
        )
    return health in {"true", True}


def _connect_and_list_members(context: Context) -> tuple[Cluster, list[_Target]]:
    """
    Connect to the cluster, and list its members for the first time.

    :raises CommandError: if the member list is unavailable.
    """
    cluster = context.connect(sync=False)
    try:
        return cluster, _list_targets(context, cluster)
    except ClusterError as error:
        context.print_lines("cluster may be unhealthy: failed to list members")
        raise command_error(error, SERVER_ERROR) from None


def _list_targets(context: Context, cluster: Cluster) -> list[_Target]:
    """
    List the members, and warn of any without a usable URL.

    :raises ClusterError: if the member list is unavailable.
    """
    listed = MembershipClient(cluster).members()
    members = _with_urls_to_check(cluster, listed)
    targets = []
    for member, advertised in zip(members, listed, strict=True):
        if advertised.client_urls and not member.client_urls:
            context.warn(
                f"Warning: member {member.member_id} is unverified, because it "
                "advertises only loopback URLs; list its address in --endpoints"
            )
        targets.append(_Target(member, own_urls(advertised, listed), listed))
    return targets


def _with_urls_to_check(cluster: Cluster, listed: Sequence[Member]) -> list[Member]:
    """Give each member the advertised or given URLs that best identify it."""
    members = [
        member._replace(client_urls=urls_to_check(member, listed, cluster.endpoints))
        for member in listed
    ]
    has_path = is_mounted(map(parse_endpoint, cluster.endpoints))
    if not any(it.has_started and (has_path or not it.client_urls) for it in members):
        return members
    found = MemberStatusCollector(cluster, JobPool()).discover_members().endpoints
    return [
        member._replace(client_urls=(found[member.member_id],))
        if member.member_id in found
        else member
        for member in members
    ]


def _observe_health(context: Context, cluster: Cluster, target: _Target) -> Observation:
    """Try a member's client URLs in order, and report the first health response."""
    member = target.member
    who = f"member {member.member_id}"
    if not member.client_urls:
        context.print_lines(f"{who} is unreachable: no available published client urls")
        return Observation(member=member)
    for url in member.client_urls:
        try:
            healthy = parse_health(cluster.query_endpoint(url, _HEALTH).body)
            metrics = _fetch_metrics(cluster, url) if healthy else {}
            is_verified = _verify_responder(target, url, server_id(metrics))
        except ClusterError as error:
            context.print_lines(
                f"failed to check the health of {who} on {url}: {error}"
            )
            continue
        if not is_verified:
            context.warn(
                f"Warning: {who} is unverified, because other members can respond at "
                f"{url}; give it a URL of its own in advertise-client-urls"
            )
        seen = Observation(
            member=member, endpoint=url, healthy=healthy, metrics=metrics
        )
        word = "healthy" if seen.is_healthy else "unhealthy"
        reason = seen.disk_problem or f"got {word} result from {url}"
        context.print_lines(f"{who} is {word}: {reason}")
        return seen
    tried = " ".join(member.client_urls)
    context.print_lines(f"{who} is unreachable: [{tried}] are all unreachable")
    return Observation(member=member)


def _verify_responder(target: _Target, url: str, responder_id: str) -> bool:
    """
    Return whether a response at a URL describes the target rather than any member.

    :raises OtherResponder: if it came from another cluster, or from another member at
        the target's own URL.
    """
    is_listed = any(member.member_id == responder_id for member in target.listed)
    if url in target.own_urls or not is_listed:
        require_responder(target.member, responder_id)
    is_target = responder_id in {"", target.member.member_id}
    return is_target and not is_shared(url, target.listed)


def _fetch_metrics(cluster: Cluster, url: str) -> Metrics:
    """Return a member's metrics, or none if it does not expose them at this URL."""
    try:
        body = cluster.query_endpoint(url, "/metrics").body
    except ClusterError:
        return {}
    return parse_metrics(body.decode("utf-8", "replace"))
