"""Detects clock skew between members from the ``Date`` headers of their responses."""

from collections.abc import Iterator, Mapping, Sequence
from email.utils import parsedate_to_datetime
from itertools import combinations
from typing import Final

import attrs

from kvd.health.findings import Finding, finding_factories_for_topic

ok, warning, problem = finding_factories_for_topic("clock")
NOTABLE_SECONDS: Final = 0.5
BAD_SECONDS: Final = 5.0


@attrs.frozen
class DateHeaderSample:
    """
    The ``Date`` header of one response, which is truncated to whole seconds.

    :ivar sent_at: the local time when the request was sent.
    :ivar received_at: the local time when the response arrived.
    """

    sent_at: float
    received_at: float
    date: float


@attrs.frozen
class ClockOffsetBounds:
    """
    Lower and upper bounds on how many seconds a member's clock is ahead of the local
    one.
    """

    least: float
    most: float

    def relative_to(self, other: ClockOffsetBounds) -> ClockOffsetBounds:
        """
        Return the bounds on how far this member's clock is ahead of another member's.
        """
        return ClockOffsetBounds(self.least - other.most, self.most - other.least)

    @property
    def minimum_skew(self) -> float:
        """The smallest clock skew in seconds that the measured offset bounds allow."""
        return max(0.0, self.least, -self.most)


def parse_date_header(headers: Mapping[str, str]) -> float | None:
    """
    Return the ``Date`` header as a timestamp, or None if it is missing or invalid.

    :param headers: the response headers, with lower-case names.
    """
    found = headers.get("date")
    try:
        return None if found is None else parsedate_to_datetime(found).timestamp()
    except ValueError, TypeError:
        return None


def clock_offset(samples: Sequence[DateHeaderSample]) -> ClockOffsetBounds | None:
    """
    Estimate a member's clock offset from the ``Date`` headers of several responses.

    Each response bounds the offset, and the result is the intersection of those bounds.

    Return None if there are no samples, or if they conflict because a clock jumped.
    """
    if not samples:
        return None
    least = max(item.date - item.received_at for item in samples)
    most = min(item.date + 1 - item.sent_at for item in samples)
    return ClockOffsetBounds(least, most) if least <= most else None


def check_clocks(
    members: Mapping[str, Sequence[DateHeaderSample]],
) -> Iterator[Finding]:
    """
    Compare the members' clocks with each other and with the local clock.

    :param members: the ``Date`` samples by member name.
    """
    known: dict[str, ClockOffsetBounds] = {}
    for name, samples in members.items():
        found = clock_offset(samples)
        if found is not None:
            known[name] = found
        elif samples:
            yield warning(
                f"{name}: the member's clock or this machine's jumped during the check",
                "synchronize the clocks with NTP, which adjusts them gradually",
            )
    apart = {
        f"{b} and {a}": known[b].relative_to(known[a])
        for a, b in combinations(known, 2)
    }
    worst = max(apart, key=lambda pair: apart[pair].minimum_skew, default=None)
    if worst is not None:
        yield _skew_finding("between members", f"{worst} are", apart[worst], known)
    if known:
        name = max(known, key=lambda name: known[name].minimum_skew)
        ours = known[name]
        yield _skew_finding(
            "between this machine and the members",
            f"{name} and this machine are",
            ours,
            known,
        )


def _skew_finding(
    whose: str,
    who: str,
    between: ClockOffsetBounds,
    known: Mapping[str, ClockOffsetBounds],
) -> Finding:
    exact = max(item.most - item.least for item in known.values()) / 2
    bound = f"measured to within {exact:.1f} s"
    if between.minimum_skew >= NOTABLE_SECONDS:
        seen = (
            f"the clocks of {who} at least {between.minimum_skew:.1f} s apart ({bound})"
        )
        advice = "synchronize the clocks with NTP; v2 TTLs depend on the leader's clock"
        make_finding = problem if between.minimum_skew >= BAD_SECONDS else warning
        return make_finding(seen, advice)
    return ok(f"no clock skew {whose} ({bound})")
