"""
Decides whether an empty member that is configured without peers may bootstrap.

Its cluster may have grown since the configuration was written. The member then knows
no peer that it could query, but running peers keep dialing it, so it listens for them
first. ``docs/design/membership.rst`` explains the rule and its limits.
"""

from collections.abc import Callable
from math import ceil
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.config import Config
from kvd.errors import ExpectedByPeer
from kvd.net.endpoint import is_loopback_url
from kvd.replica.transport.commands import ConnectionPurpose
from kvd.replica.transport.inbound_connection import HelloFields
from kvd.replica.transport.settings import PeerSettings

_log: Final = Logger(__name__)
_HANDSHAKE_SECONDS: Final = 1.0
_POLL_SECONDS: Final = 0.25


def listening_seconds(config: Config) -> float:
    """
    Return how long a running peer can take to dial this member, or 0 if it has none.

    A peer's attempt at each URL can time out before the peer backs off and tries again.
    """
    advertised, listen = config.initial_advertise_peer_urls, config.listen_peer_urls
    # After a member update, only listen-peer-urls may name the machine's address.
    if not listen or all(map(is_loopback_url, (*advertised, *listen))):
        return 0.0
    peers = PeerSettings()
    attempts_seconds = len(advertised) * peers.connect_seconds
    return attempts_seconds + peers.backoff_max_seconds + _HANDSHAKE_SECONDS


async def listen_for_peers(
    clock: IReactorTime, seconds: float, expected_by: Callable[[], HelloFields | None]
) -> None:
    """
    Return once no member of a running cluster has dialed this one for ``seconds``.

    :param expected_by: returns the Hello of such a member, if one has arrived.
    :raises ExpectedByPeer: this member must not bootstrap.
    """
    _log.info(
        "this member has no data; listening for {seconds:g} s before it bootstraps a "
        "new cluster, in case a running cluster expects a member at this address",
        seconds=seconds,
    )
    # Count intervals, so that a pause of this process does not pass for silence.
    for _ in range(ceil(seconds / _POLL_SECONDS)):
        await deferLater(clock, _POLL_SECONDS)
        if hello := expected_by():
            raise ExpectedByPeer(_describe_expectation(hello))


def _describe_expectation(hello: HelloFields) -> str:
    if hello.purpose is ConnectionPurpose.BOOTSTRAP:
        return (
            f"member {hello.member_id:x}, connecting from {hello.address}, is waiting "
            "to start a cluster with a member at this address, but this member has no "
            "data and would create a second cluster. If that member was restored, "
            "restore the same backup here, and check that data-dir names the result "
            "(docs/operations/disaster-recovery.rst, Restoring on every member). "
            "Otherwise, give both members the same initial-cluster"
        )
    return (
        f"member {hello.member_id:x} of cluster {hello.cluster_id:x}, connecting from "
        f"{hello.address}, expects member {hello.expected:x} at this address, but this "
        "member has no data and would create a second cluster. Check that the disk is "
        "mounted and that data-dir is correct. If the data is lost, rejoin: remove "
        "this member and add it again, unless you have just done so, and start it with "
        "initial-cluster-state: existing and all members in initial-cluster "
        "(docs/operations/members.rst, Replacing a lost disk). That also covers "
        "a lost quorum. To reuse this address for a new cluster instead, first run "
        f"kvctl member remove {hello.expected:x} in the old cluster"
    )
