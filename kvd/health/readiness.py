"""Reports the members that fail a check of ``/readyz``."""

from collections.abc import Iterator, Sequence
from typing import Final

from kvd.health.findings import Finding, urgent, warning
from kvd.health.observations import Observation

EXPLANATIONS: Final = {
    "memory": (
        "it has too little memory for the data",
        "raise its memory limit and memory-limit-bytes, or delete keys (see kvctl du)",
    ),
    "peers": (
        "it has not connected in both directions with a majority since it started",
        "check its peer URLs, firewall and peer certificate before any other restart",
    ),
    "single_cluster": (
        "it has found a peer that serves another cluster, or is still looking for one",
        "request its /readyz, which names that peer and says how to choose",
    ),
    "published": (
        "it has not caught up with the cluster since it started",
        "wait for it, and stop no other member until then",
    ),
    "authentication": (
        "root-password-file is not applied yet",
        "look for the reason in its server log",
    ),
}
"""What a failed check means, and what to do about it."""
REPORTED_ELSEWHERE: Final = frozenset(
    {"leader", "disk", "disk_space", "data_corruption", "non_learner"}
)
"""The checks whose failure has a more specific finding."""


def check_readiness(observations: Sequence[Observation]) -> Iterator[Finding]:
    """Report each failed check of the members that seem healthy otherwise."""
    for seen in observations:
        name = seen.member.display_name
        checks = seen.metric_by_label("kvd_ready", "check") if seen.is_healthy else {}
        if checks.get("published") == 0:
            for check in ("peers", "single_cluster"):  # They are not run before then.
                checks.pop(check, None)
        for check, has_passed in checks.items():
            if not has_passed and check not in REPORTED_ELSEWHERE:
                # A member of a later release may have checks that are unknown here.
                unknown = f"the check {check} fails", "request its /readyz for details"
                reason, advice = EXPLANATIONS.get(check, unknown)
                yield urgent("ready", f"{name} is not ready: {reason}", advice)
        if awaits_promotion(seen):
            yield warning(
                "members",
                f"{name} is a learner, so it does not vote and is not ready",
                "once it has caught up, run etcdctl member promote "
                + seen.member.member_id,
            )


def awaits_promotion(seen: Observation) -> bool:
    """Return whether a member is a learner, but no read replica or standby."""
    return seen.metric("kvd_ready", check="non_learner") == 0
