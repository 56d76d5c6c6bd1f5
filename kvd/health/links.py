"""Finds voters that cannot reach each other, although each of them works."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations

from kvd.health.findings import Finding, problem, warning
from kvd.health.formatting import join_names
from kvd.health.observations import Observation, quorum_size


def check_links(observations: Sequence[Observation]) -> Iterator[Finding]:
    """
    Report cut links between healthy voters.

    They are a problem if stopping one voter would leave no connected quorum.

    :param observations: one per member, including unreachable members.
    """
    voters = [seen for seen in observations if not seen.is_learner]
    healthy = [seen for seen in voters if seen.is_healthy]
    message = ", ".join(
        f"{one.member.display_name} cannot reach {other.member.display_name}"
        for one, other in combinations(healthy, 2)
        if _is_cut(one, other)
    )
    if not message:
        return
    advice = "repair the network between their peer URLs before you stop any member"
    needed = [
        stopped.member.display_name
        for stopped in healthy
        if _most_votes([seen for seen in healthy if seen is not stopped])
        < quorum_size(voters)
    ]
    if needed:
        message += f", so the quorum depends on {join_names(needed)}"
    yield (problem if needed else warning)("links", message, advice)


def _is_cut(one: Observation, other: Observation) -> bool:
    """True if neither has a connection to the other. Raft needs only one of the two."""
    ids = one.member.member_id, other.member.member_id
    name = "etcd_network_active_peers"
    return (
        one.metric(name, Local=ids[0], Remote=ids[1]) == 0
        and other.metric(name, Local=ids[1], Remote=ids[0]) == 0
    )


def _most_votes(voters: Sequence[Observation]) -> int:
    """Return how many votes the best-connected voter can collect, including its own."""
    return max(sum(not _is_cut(one, other) for other in voters) for one in voters)
