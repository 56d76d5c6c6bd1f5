"""Warns if a member's configured peer URLs differ from the cluster's record."""

import shlex
from typing import Final

from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.base.gocompat.urls import parse_address
from kvd.config.values import DefaultUrls
from kvd.server.components import Components

_log: Final = Logger(__name__)
_CHECK_SECONDS: Final = 1.0
_CATCH_UP_SECONDS: Final = 5.0
"""
How long a starting member waits for a quorum, which may have updated its record.

The wait is limited, because wrong URLs can be the reason that there is no quorum.
"""


async def warn_of_differing_peer_urls(components: Components) -> None:
    """Warn once for each record that differs from the option, until canceled."""
    configured = components.config.initial_advertise_peer_urls
    if isinstance(configured, DefaultUrls):
        return
    clock, node = components.environment.reactor, components.node
    deadline = clock.seconds() + _CATCH_UP_SECONDS
    while not components.site.is_open and (
        clock.seconds() < deadline
        or node.applied_index < components.log.hard_state.commit
    ):
        await deferLater(clock, _CHECK_SECONDS)
    checked = configured
    while True:
        # Wait first, because a sole member replaces a default record once it serves.
        await deferLater(clock, _CHECK_SECONDS)
        record = components.cluster.member(node.member_id)
        if record is None or record.peer_urls == checked:
            continue
        checked = record.peer_urls
        if {*map(parse_address, checked)} != {*map(parse_address, configured)}:
            _log.warn(
                "initial-advertise-peer-urls is {configured}, but the cluster lists "
                "this member at {recorded}, which its peers dial; if the option is "
                "right, run kvctl member update {member_id:x} {argument}; otherwise "
                "correct it and listen-peer-urls, and restart this member",
                configured=",".join(configured),
                argument=shlex.quote(",".join(configured)),
                recorded=",".join(checked),
                member_id=node.member_id,
            )
