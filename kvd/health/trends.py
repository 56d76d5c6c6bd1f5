"""
Checks for trouble that one moment does not show, such as a member that keeps crashing.

The alerts get it from the history of counters in Prometheus. ``kvctl check`` and the
web UI have no history, so each member reports how much those counters have risen
recently. The periods and thresholds are those of the shipped alerts.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from kvd.health.findings import Finding, Level, urgent, warning
from kvd.health.formatting import join_names, pluralize
from kvd.health.observations import Observation

INCREASE_METRIC: Final = "kvd_recent_increase"
PERIOD_MINUTES: Final = {
    "peer-disconnections": (30,),
    "leader-changes": (15,),
    "failed-proposals": (2, 4, 6),
    "event-loop-stalls": (15,),
    "contended-seconds": (10,),
    "throttled": (10,),
}
"""The periods over which a member reports the increase of each counter."""

_FLAPS_MIN: Final = 5
_LEADER_CHANGES_MIN: Final = 4
# With this many elections, enough scrapes find no leader for KvdMemberFlapping to page.
_URGENT_LEADER_CHANGES_MIN: Final = 10
_CONTENDED_SECONDS_MAX: Final = 300
_THROTTLED_MAX: Final = 600
_FIND_THE_DELAY: Final = (
    "check the disks, the network between the members, and their CPU"
)


def check_trends(observations: Sequence[Observation]) -> Iterator[Finding]:
    """Report flapping members, repeated elections and timeouts, and overload."""
    yield from _check_flapping(observations)
    yield from _check_leader_changes(observations)
    for seen in observations:
        name = seen.member.display_name
        last, earlier, all_ = _increases(seen, "failed-proposals")
        if 0 < last < earlier < all_:
            message = f"writes keep timing out on {name} ({all_:.0f} in 6 minutes)"
            yield urgent("writes", message, _FIND_THE_DELAY)
        (stalls,) = _increases(seen, "event-loop-stalls")
        if stalls:
            yield warning(
                "stalls",
                f"the event loop of {name} was blocked "
                f"{pluralize(int(stalls), 'time')} in the last 15 minutes",
                "see its server log, and check for a CPU limit, an overloaded host and "
                "swapping",
            )
        (contended,) = _increases(seen, "contended-seconds")
        (throttled,) = _increases(seen, "throttled")
        if contended > _CONTENDED_SECONDS_MAX or throttled > _THROTTLED_MAX:
            yield warning(
                "limits",
                f"{name} has been throttling clients for much of the last 10 minutes",
                "find the heaviest with kvctl top, and their keys in the slow requests "
                "of the server log",
            )


def _increases(seen: Observation, counter: str, peer: str = "") -> list[float]:
    """Return how much a counter has risen in each of its periods."""
    return [
        seen.metric(INCREASE_METRIC, counter=counter, minutes=str(minutes), To=peer)
        or 0.0
        for minutes in PERIOD_MINUTES[counter]
    ]


def _check_flapping(observations: Sequence[Observation]) -> Iterator[Finding]:
    """
    Report the members that their peers keep losing.

    A member with a bad network also loses all of its peers. Each of those is lost only
    by that member, so the one that is lost by the most is to blame.
    """
    losses: dict[str, dict[str, float]] = {}
    for lost in observations:
        for seen in observations:
            (count,) = _increases(seen, "peer-disconnections", lost.member.member_id)
            if count >= _FLAPS_MIN:
                reporters = losses.setdefault(lost.member.display_name, {})
                reporters[seen.member.display_name] = count
    most = max(map(len, losses.values()), default=0)
    for name, reporters in losses.items():
        if len(reporters) == most:
            yield urgent(
                "flapping",
                f"{name} is flapping: {join_names(list(reporters))} lost the "
                f"connection to it {max(reporters.values()):.0f} times in the last 30 "
                "minutes",
                "if its server log shows restarts, find out what stops it, such as a "
                "memory limit or a liveness probe; otherwise check the network and its "
                "MTU",
            )


def _check_leader_changes(observations: Sequence[Observation]) -> Iterator[Finding]:
    """Report frequent leader changes. Members do not count leadership transfers."""
    count, name = max(
        (
            (_increases(seen, "leader-changes")[0], seen.member.display_name)
            for seen in observations
        ),
        default=(0.0, ""),
    )
    if count >= _LEADER_CHANGES_MIN:
        # A member that is cut off again and again counts the same leader each time.
        message = f"{name} lost or changed its leader {count:.0f} times in 15 minutes"
        is_urgent = count >= _URGENT_LEADER_CHANGES_MIN
        yield Finding(Level.WARNING, "elections", message, _FIND_THE_DELAY, is_urgent)
