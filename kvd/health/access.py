"""Checks that authentication protects the keys, and that it locks out no API."""

from collections.abc import Iterator, Sequence
from typing import Final

from kvd.health.findings import Finding, problem, warning
from kvd.health.observations import Observation

_REVOKE: Final = "kvctl --api 2 --user root role revoke guest --path '/*'"


def check_access(observations: Sequence[Observation]) -> Iterator[Finding]:
    """Report a guest role that has every key, and a v3 API without its own users."""
    open_to_guests = {
        access
        for seen in observations
        for access, is_open in seen.metric_by_label(
            "kvd_guest_has_all_keys", "access"
        ).items()
        if is_open
    }
    if "write" in open_to_guests:
        yield problem(
            "guest",
            "the v2 role guest has write permission for every v2 key, and applies to "
            "all clients without credentials",
            f"give those clients users, and run {_REVOKE} --readwrite",
        )
    elif open_to_guests:
        yield warning(
            "guest",
            "the v2 role guest lets clients without credentials read every v2 key",
            f"unless all v2 keys are public, run {_REVOKE} --read",
        )
    if any(
        seen.metric_by_label("kvd_authentication", "api") == {"v2": 1, "v3": 0}
        for seen in observations
    ):
        yield warning(
            "users",
            "only the v2 API has authentication enabled, so only its root users can "
            "use the v3 API",
            "create v3 users too (ETCDCTL_API=3 etcdctl --user root user add root)",
        )
