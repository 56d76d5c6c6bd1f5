"""
Transfers leadership, which only the leader itself does, and only through the v3 API.

In kvd as in etcd, any other member rejects the request instead of forwarding it. The
client therefore has to find a way to the leader.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from kvd.cli.kvctl.apis.gateway import BlockingGatewayClient
from kvd.cli.kvctl.apis.members import MembershipClient
from kvd.cli.kvctl.errors import AllEndpointsFailed, CommandError, ErrorResponse
from kvd.health.client_urls import own_urls
from kvd.health.member import Member
from kvd.net.client_protocol import ErrorKind
from kvd.net.endpoint import is_among, may_discover, parse_endpoint

TRIES_PER_MEMBER: Final = 10
"""A balancer that picks members at random misses the leader in under 1 of 20,000."""

_POLL_SECONDS: Final = 0.05
_SICK_TARGET_HINT: Final = "that member may be down, slow or behind; run kvctl status"


def transfer_leadership(membership: MembershipClient, target: Member) -> None:
    """
    Make a voter the leader, and return once it is. It may be the leader already.

    :raises CommandError: if the target cannot lead, or the leader cannot be reached.
    :raises ClusterError: if a request fails for another reason.
    """
    name = target.display_name
    if target.learner:
        raise CommandError(f"{name} is a learner; only a voting member can lead")
    members, former_id = membership.members(), membership.leader_id()
    leader = next((item for item in members if item.member_id == former_id), None)
    if leader is None:
        raise CommandError("the member has no leader", hint="run kvctl check")
    urls = _urls_to_try(membership.cluster.endpoints, leader, members)
    if not _send_to_leader(membership, urls, target, TRIES_PER_MEMBER * len(members)):
        raise CommandError(
            f"cannot reach the leader, {leader.display_name}, which must receive this "
            "request; add its client URL to --endpoints"
        )
    # The response only says that the leader has changed. The member that reports the
    # result may learn of the election a little later than the former leader.
    while (leader_id := membership.leader_id()) != target.member_id:
        if leader_id not in {"", former_id}:
            raise CommandError(f"member {leader_id} won the election instead of {name}")
        time.sleep(_POLL_SECONDS)


def _urls_to_try(
    given: Sequence[str], leader: Member, members: Sequence[Member]
) -> list[str]:
    """
    Return the URLs that may lead to the leader.

    The given endpoints come first. One may be a tunnel or a load balancer, from beyond
    which the leader's advertised URL is unreachable or belongs to something else. The
    endpoints of followers are left out, because waiting for a dead one takes long.
    """
    followers = [member for member in members if member != leader]
    useless = [*own_urls(member, members) for member in followers]
    urls = [url for url in given if not is_among(url, useless)]
    urls.sort(key=lambda url: not is_among(url, leader.client_urls))
    configured = [parse_endpoint(url) for url in given]
    for url in leader.client_urls:
        with suppress(ValueError):
            if may_discover(parse_endpoint(url), configured):
                urls.append(url)
    return urls


def _send_to_leader(
    membership: MembershipClient, urls: Sequence[str], target: Member, tries: int
) -> bool:
    """Try the URLs in turn, and return whether one of them led to the leader."""
    cluster = membership.cluster
    gateways = {
        url: BlockingGatewayClient(
            cluster.restricted_to(url), cluster.transport.auth, membership.deadline
        )
        for url in urls
    }
    message = {"targetID": str(int(target.member_id, 16))}
    for _ in range(tries):
        for url, gateway in list(gateways.items()):
            try:
                gateway.request("maintenance/transfer-leadership", message)
            except ErrorResponse as error:
                _raise_unless_from_follower(error)
                # A balancer may send a new connection to another member.
                cluster.transport.close_idle_connections(url)
            except AllEndpointsFailed as error:
                _raise_if_attempted(error, target)
                del gateways[url]
            else:
                return True
    return False


def _raise_unless_from_follower(error: ErrorResponse) -> None:
    if ErrorKind.NOT_LEADER not in error.causes:
        raise error


def _raise_if_attempted(error: AllEndpointsFailed, target: Member) -> None:
    """Raise if the leader may have tried. Each attempt pauses the cluster's writes."""
    if ErrorKind.TRANSFER_TOO_LONG in error.causes:
        raise CommandError(
            f"{target.display_name} did not take over within the election timeout",
            hint=_SICK_TARGET_HINT,
        ) from None
    failure = error.failures[0]
    if not failure.verdict.allows_retry(idempotent=False):
        # etcd does not respond at all if the target is down.
        raise CommandError(
            f"{failure.endpoint}: {failure}; {target.display_name} may still take over",
            hint=_SICK_TARGET_HINT,
        ) from None
